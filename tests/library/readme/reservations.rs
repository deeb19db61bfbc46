use raft_once::{CommitError, OnceMap, Reserve};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Handles a request. `charge` runs once for each key, and duplicates get its receipt.
async fn pay(
    receipts: OnceMap<String, String>,
    key: String,
    charge: impl Future<Output = Result<String, Error>> + Send + 'static,
) -> Result<String, Error> {
    let reservation = match receipts.reserve(key).await? {
        Reserve::Decided(receipt) => return Ok(receipt),
        Reserve::Granted(reservation) => reservation,
    };

    // This task continues if the server drops the handler.
    let payment = tokio::spawn(async move {
        let receipt = charge.await?; // an error frees the key
        match reservation.commit(receipt).await {
            // The receipt is too large. Store less, or a retry would charge again.
            Err(CommitError::Encoding(held, ..)) => Ok(held.commit("charged".into()).await?),
            stored => Ok(stored?),
        }
    });
    payment.await?
}
