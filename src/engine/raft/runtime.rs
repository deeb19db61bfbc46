//! The async runtime for openraft: tokio, with two differences. Its random numbers can be seeded,
//! which makes simulated elections deterministic, and its tasks inherit the spawning task's tracing
//! subscriber, which is the `LogFilter`.

use std::cell::RefCell;
use std::future::Future;
use std::time::Duration;

use futures::FutureExt;
use openraft::OptionalSend;
use openraft_rt::AsyncRuntime;
use openraft_rt_tokio::{
    TokioInstant, TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime, TokioWatch,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tracing::instrument::WithSubscriber;

thread_local! {
    /// Seeds this thread's generators. openraft requests a new generator for each draw.
    static SEEDS: RefCell<StdRng> = RefCell::new(StdRng::from_seed(rand::random()));
}

/// Makes the election timeouts of all voters on this thread a function of `seed`.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn seed_elections(seed: u64) {
    SEEDS.with(|seeds| *seeds.borrow_mut() = StdRng::seed_from_u64(seed));
}

/// tokio, adapted as the module documentation describes.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = StdRng;
    type Mpsc = TokioMpsc;
    type Watch = TokioWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // Boxed, because tokio compiles its task code once for each type of future.
        TokioRuntime::spawn(future.with_current_subscriber().boxed())
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F>(duration: Duration, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SEEDS.with(|seeds| StdRng::seed_from_u64(seeds.borrow_mut().random()))
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_timeouts_follow_from_the_seed() {
        let draw = |seed| {
            seed_elections(seed);
            Runtime::thread_rng().random::<u64>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }
}
