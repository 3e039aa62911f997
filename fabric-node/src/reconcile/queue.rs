//! The reconciler's work queue.
//!
//! The caller supplies the time.
//!
//! A job that is marked several times within [`DEBOUNCE`] runs once. A failed job is retried with exponential backoff
//! up to [`RETRY_MAX`]. Marking it again skips the backoff, because the change may have fixed the cause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay::name::DomainName;
use tokio::time::Instant;

/// Marks within this interval are coalesced.
const DEBOUNCE: Duration = Duration::from_millis(5);
/// Delay after the first failure.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    /// Publishes this host's VTEP.
    Vtep,
    /// Cuts over to this build's tables in a hitless upgrade.
    Cutover,
    /// Updates this host's keys and encrypted tunnels.
    Encryption,
    /// Updates the backends of all domains after hosts have become reachable or unreachable.
    Health,
    /// Compiles and applies one domain.
    Domain(DomainName),
}

/// Pending jobs with their due times and failure counts.
#[derive(Debug, Default)]
pub(crate) struct WorkQueue {
    due: BTreeMap<Job, Instant>,
    /// The same entries, by time.
    order: BTreeSet<(Instant, Job)>,
    failures: BTreeMap<Job, u32>,
}

impl WorkQueue {
    /// Schedules a job because one of its inputs changed.
    pub(crate) fn mark(&mut self, job: Job, now: Instant) {
        self.schedule_by(job, now + DEBOUNCE);
    }

    /// Schedules a job for `soon` at the latest.
    pub(crate) fn schedule_by(&mut self, job: Job, soon: Instant) {
        if let Some(later) = self.due.get(&job).copied().filter(|due| *due > soon) {
            self.order.remove(&(later, job.clone()));
            self.due.remove(&job);
        }
        self.schedule_at(job, soon);
    }

    /// Schedules a job for `when`, unless it is already scheduled.
    pub(crate) fn schedule_at(&mut self, job: Job, when: Instant) {
        let due = *self.due.entry(job.clone()).or_insert(when);
        self.order.insert((due, job));
    }

    /// When the next job is due.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.order.first().map(|(due, _)| *due)
    }

    /// Removes and returns the most overdue job.
    pub(crate) fn take(&mut self, now: Instant) -> Option<Job> {
        self.next_due().filter(|due| *due <= now)?;
        let (_, job) = self.order.pop_first()?;
        self.due.remove(&job);
        Some(job)
    }

    /// Resets a job's backoff after a success.
    pub(crate) fn done(&mut self, job: &Job) {
        self.failures.remove(job);
    }

    /// Schedules the retry of a failed job, and returns the delay.
    pub(crate) fn failed(&mut self, job: Job, now: Instant) -> Duration {
        let failures = self.failures.entry(job.clone()).or_default();
        let delay = RETRY_MIN.saturating_mul(1 << (*failures).min(16)).min(RETRY_MAX);
        *failures = failures.saturating_add(1);
        self.schedule_at(job, now + delay);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn red() -> Job {
        Job::Domain("red".parse().expect("a label"))
    }

    #[tokio::test(start_paused = true)]
    async fn close_marks_are_coalesced() {
        let (mut work_queue, start) = (WorkQueue::default(), Instant::now());
        work_queue.mark(red(), start);
        work_queue.mark(red(), start + Duration::from_millis(3));
        assert_eq!(work_queue.take(start), None);
        let due = work_queue.next_due().expect("a job is scheduled");
        assert_eq!(due, start + DEBOUNCE);
        assert_eq!(work_queue.take(due), Some(red()));
        assert_eq!((work_queue.take(due), work_queue.next_due()), (None, None));
    }

    #[tokio::test(start_paused = true)]
    async fn busy_job_does_not_starve_others() {
        let (mut work_queue, mut now) = (WorkQueue::default(), Instant::now());
        let blue = Job::Domain("blue".parse().expect("a label"));
        work_queue.mark(blue.clone(), now);
        work_queue.mark(red(), now + Duration::from_millis(1));
        let mut done = Vec::new();
        for _ in 0..4 {
            now += 2 * DEBOUNCE;
            done.extend(work_queue.take(now));
            work_queue.mark(blue.clone(), now);
        }
        assert_eq!(done[..2], [blue, red()]);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_back_off_and_changes_skip_the_backoff() {
        let (mut work_queue, now) = (WorkQueue::default(), Instant::now());
        let mut delays = Vec::new();
        for _ in 0..9 {
            delays.push(work_queue.failed(red(), now));
            assert_eq!(work_queue.take(now + RETRY_MAX), Some(red()));
        }
        assert_eq!(delays[..3], [250, 500, 1000].map(Duration::from_millis));
        assert_eq!(delays[8], RETRY_MAX);
        work_queue.failed(red(), now);
        work_queue.mark(red(), now);
        assert_eq!(work_queue.next_due(), Some(now + DEBOUNCE));
        work_queue.done(&red());
        assert_eq!(work_queue.failed(Job::Vtep, now), RETRY_MIN);
        work_queue.take(now + DEBOUNCE);
        assert_eq!(work_queue.failed(red(), now), RETRY_MIN);
    }
}
