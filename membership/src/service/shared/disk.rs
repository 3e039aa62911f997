//! The thread that owns the store.
//!
//! All store access goes through its queue. This keeps commits in order, combines waiting ones (group commit), and
//! closes the file when the peer stops.

use std::thread;

use tokio::sync::{mpsc, oneshot};

use crate::replica::Change;
use crate::store::{Recovering, Store, StoreError};

/// Capacity of the job queue. Senders block when it is full.
const QUEUE_CAPACITY: usize = 1_024;
/// Maximum number of jobs per commit.
const GROUP_MAX: usize = 256;

type Reply = oneshot::Sender<Result<(), DiskError>>;

/// A failed store operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DiskError {
    /// The store returned an error.
    #[error("{0}")]
    Store(String),
    /// The peer is shutting down.
    #[error("the node is shutting down")]
    Closed,
}

impl From<StoreError> for DiskError {
    fn from(error: StoreError) -> Self {
        Self::Store(error.to_string())
    }
}

enum Job {
    /// Commits the changes atomically. If a reply is requested, syncs them first.
    Change(Vec<Change>, Option<Reply>),
    Run(Box<dyn FnOnce(&mut Recovering) + Send>),
    /// Flushes and closes the store, replies, and ends the thread.
    Close(oneshot::Sender<()>),
}

/// A handle to the thread. It ends with the last handle, or with [`Disk::close`].
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    jobs: mpsc::Sender<Job>,
}

impl Disk {
    /// Starts the thread. `failed` is called for failed commits, which may have no waiting caller.
    pub(crate) fn start(store: Store, failed: impl Fn(String) + Send + 'static) -> std::io::Result<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE_CAPACITY);
        thread::Builder::new()
            .name("fabric-store".to_owned())
            .spawn(move || work(Recovering::new(store), queue, &failed))?;
        Ok(Self { jobs })
    }

    /// Commits the changes atomically and syncs them to disk.
    pub(crate) async fn commit(&self, changes: Vec<Change>) -> Result<(), DiskError> {
        let (reply, answer) = oneshot::channel();
        self.send(Job::Change(changes, Some(reply))).await?;
        answer.await.map_err(|_| DiskError::Closed)?
    }

    /// Queues a change behind all earlier ones, without waiting for the commit.
    pub(crate) async fn commit_later(&self, change: Change) -> Result<(), DiskError> {
        self.send(Job::Change(vec![change], None)).await
    }

    /// Runs a closure on the store thread.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        f: impl FnOnce(&Store) -> Result<R, StoreError> + Send + 'static,
    ) -> Result<R, DiskError> {
        let (reply, answer) = oneshot::channel();
        // The caller may have stopped waiting.
        self.send(Job::Run(Box::new(move |store| drop(reply.send(store.run(f))))))
            .await?;
        answer.await.map_err(|_| DiskError::Closed)?.map_err(DiskError::from)
    }

    /// Flushes and closes the store.
    pub(crate) async fn close(&self) {
        let (reply, closed) = oneshot::channel();
        if self.send(Job::Close(reply)).await.is_ok() {
            let _ended = closed.await;
        }
    }

    async fn send(&self, job: Job) -> Result<(), DiskError> {
        self.jobs.send(job).await.map_err(|_| DiskError::Closed)
    }
}

fn work(mut store: Recovering, mut queue: mpsc::Receiver<Job>, failed: &dyn Fn(String)) {
    let mut next = queue.blocking_recv();
    while let Some(job) = next.take() {
        match job {
            Job::Run(run) => run(&mut store),
            Job::Close(reply) => return close(store, reply),
            Job::Change(changes, reply) => {
                let mut group = vec![(changes, reply)];
                while group.len() < GROUP_MAX {
                    match queue.try_recv() {
                        Ok(Job::Change(changes, reply)) => group.push((changes, reply)),
                        Ok(other) => {
                            next = Some(other);
                            break;
                        }
                        Err(_) => break,
                    }
                }
                commit(&mut store, group, failed);
            }
        }
        next = next.or_else(|| queue.blocking_recv());
    }
}

fn close(mut store: Recovering, reply: oneshot::Sender<()>) {
    if let Err(error) = store.run(Store::flush) {
        tracing::error!("the store could not be flushed: {error}");
    }
    drop(store);
    let _gone = reply.send(());
}

fn commit(store: &mut Recovering, group: Vec<(Vec<Change>, Option<Reply>)>, failed: &dyn Fn(String)) {
    let (changes, replies): (Vec<_>, Vec<_>) = group.into_iter().unzip();
    let awaited = replies.iter().map(Option::is_some);
    let outcome = store.commit(changes.into_iter().zip(awaited)).map_err(DiskError::from);
    if let Err(error) = &outcome {
        failed(error.to_string());
    }
    for reply in replies.into_iter().flatten() {
        // The caller may have stopped waiting.
        let _gone = reply.send(outcome.clone());
    }
}
