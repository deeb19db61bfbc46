use raft_once::{CommitError, OnceMap, Reserve, Version};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Handles a request. `charge` runs once for each key, and duplicates get its receipt.
/// Open `receipts` with `OnceMap::expiring`.
async fn pay<F: Future<Output = Result<String, Error>> + Send>(
    receipts: OnceMap<String, String>,
    key: String,
    charge: impl FnOnce(Version) -> F + Send + 'static,
) -> Result<String, Error> {
    // `reserve` waits without limit, for another holder and for a quorum.
    let limit = std::time::Duration::from_secs(20);
    let reservation = match tokio::time::timeout(limit, receipts.reserve(key)).await?? {
        Reserve::Decided(receipt) => return Ok(receipt),
        Reserve::Granted(reservation) => reservation,
    };

    // This task continues if the server drops the handler.
    let payment = tokio::spawn(async move {
        let receipt = charge(reservation.token()).await?; // an error frees the key
        match reservation.commit(receipt).await {
            // The receipt is too large. Store less, or a retry would charge again.
            Err(CommitError::Encoding(held, ..)) => Ok(held.commit("charged".into()).await?),
            stored => Ok(stored?),
        }
    });
    payment.await?
}
