//! Applies the size, time and concurrency limits to all requests.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use futures::future::OptionFuture;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use membership::id::Label;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api::BODY_MAX;
use crate::api::backend::Author;
use crate::api::disconnect::CLIENT_GONE;
use crate::api::types::error::{ApiError, Code};
use crate::blocking::blocking_future;
use crate::shares::Semaphores;

/// Maximum number of concurrent requests. Reads and writes are limited separately, so that reads never queue behind
/// writes that wait for other hosts.
const CONCURRENT_MAX: usize = 64;
/// How long a request may wait for a concurrency permit.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for receiving a body. The body is read before a permit is taken, so a slow client delays only itself.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for handling one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The same limit for one editor or viewer. Each MiB of a body counts as a further request.
const USER_CONCURRENT_MAX: u32 = 4;

/// The concurrency limits and the running writes.
#[derive(Debug)]
pub(super) struct RequestLimits {
    /// By whether the author is an editor or viewer, and whether the request is a write. Tenants have their own
    /// permits, so that attaching a workload never waits for them.
    pools: Semaphores<(bool, bool)>,
    /// By user, and whether the request is a write.
    users: Semaphores<(Label, bool)>,
    /// By user. Their requests compute on at most a quarter of the CPUs.
    cores: Semaphores<Label>,
    /// Write requests in progress.
    running_writes: TaskTracker,
}

impl RequestLimits {
    pub(super) fn new(running_writes: TaskTracker) -> Self {
        Self {
            pools: Semaphores::new(CONCURRENT_MAX),
            users: Semaphores::new(USER_CONCURRENT_MAX as usize),
            cores: Semaphores::new(std::thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(4))),
            running_writes,
        }
    }

    /// Buffers the body and waits for the request's permits.
    async fn admit(&self, request: Request) -> Result<(Request, Vec<OwnedSemaphorePermit>), ApiError> {
        let (is_write, mut permits) = (!request.method().is_safe(), Vec::new());
        if let Some(ConnectInfo(Author::Restricted(name, _))) = request.extensions().get() {
            let mebibytes = request.body().size_hint().upper().unwrap_or(u64::MAX) >> 20;
            let weight = (mebibytes + 1).min(USER_CONCURRENT_MAX.into()) as u32;
            let refusal = "this user has too many requests in progress";
            permits.push(acquire(self.users.of(&(name.clone(), is_write)), weight, refusal).await?);
        }
        let request = timeout(BODY_TIMEOUT, buffer_body(request)).await.map_err(|_| {
            ApiError::bad_request(format!("the body did not arrive within {} s", BODY_TIMEOUT.as_secs()))
        })??;
        let pool = self.pools.of(&(!permits.is_empty(), is_write));
        permits.push(acquire(pool, 1, "the daemon is working on too many requests").await?);
        Ok((request, permits))
    }
}

async fn acquire(semaphore: Arc<Semaphore>, count: u32, refusal: &str) -> Result<OwnedSemaphorePermit, ApiError> {
    let permit = timeout(PERMIT_TIMEOUT, semaphore.acquire_many_owned(count)).await;
    permit
        .ok()
        .and_then(Result::ok)
        .ok_or_else(|| ApiError::try_again(refusal))
}

pub(super) async fn enforce(State(limits): State<Arc<RequestLimits>>, request: Request, next: Next) -> Response {
    let read_only = request.method().is_safe();
    let (request, permits) = match limits.admit(request).await {
        Ok(admitted) => admitted,
        Err(refusal) => return refusal.into_response(),
    };
    let core = match request.extensions().get() {
        Some(ConnectInfo(Author::Restricted(name, _))) => Some(limits.cores.of(name)),
        _ => None,
    };
    let answered = async move {
        // Parsing, listing and encoding take as long as a domain is large.
        let response = start_on(core, blocking_future(next.run(request))).await;
        drop(permits);
        response
    };
    // A write has its own task, so that a disconnect never leaves it half done.
    let gone = CancellationToken::new();
    let _on_disconnect = gone.clone().drop_guard();
    let response = async {
        match read_only {
            true => Ok(answered.await),
            false => limits.running_writes.spawn(CLIENT_GONE.scope(gone, answered)).await,
        }
    };
    match timeout(REQUEST_TIMEOUT, response).await {
        Ok(Ok(response)) => response,
        Ok(Err(_)) => {
            ApiError::internal("internal error while handling this request; see the daemon's log").into_response()
        }
        Err(_) => ApiError::try_again(format!("not done within {} s", REQUEST_TIMEOUT.as_secs())).into_response(),
    }
}

/// Holds a permit until `work` first waits, by when a request has done most of its computing. Later it may hold locks that
/// others need, so it must not queue again.
async fn start_on<T>(core: Option<Arc<Semaphore>>, work: impl Future<Output = T>) -> T {
    let mut permit = OptionFuture::from(core.map(Semaphore::acquire_owned)).await;
    let mut work = pin!(work);
    poll_fn(|context| {
        let _permit = permit.take();
        work.as_mut().poll(context)
    })
    .await
}

/// Buffers a request's body, up to the size limit.
async fn buffer_body(request: Request) -> Result<Request, ApiError> {
    let too_large = || {
        let message = format!("the body is larger than {BODY_MAX} bytes; apply it in parts, without pruning");
        ApiError::new(Code::TooLarge, message)
    };
    let (head, body) = request.into_parts();
    if body.size_hint().lower() > BODY_MAX as u64 {
        return Err(too_large());
    }
    match Limited::new(body, BODY_MAX).collect().await {
        Ok(body) => Ok(Request::from_parts(head, Body::from(body.to_bytes()))),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large()),
        Err(error) => Err(ApiError::bad_request(error.to_string())),
    }
}
