//! Tracks the first pass over all domains after startup.
//!
//! A domain that fails delays the cutover of a hitless upgrade, but does not keep the node from becoming ready.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay::name::DomainName;

use super::queue::Job;

/// How long failing domains may delay the cutover. After that, keeping the other domains up to date matters more than
/// preserving what the previous build programmed for the failing ones.
pub(crate) const TAKE_OVER_WITHOUT: Duration = Duration::from_secs(300);

/// The startup jobs that are still outstanding. The default value has none.
#[derive(Debug, Default)]
pub(crate) struct First {
    untried: BTreeSet<Job>,
    unapplied: BTreeSet<DomainName>,
    /// The number of domains at startup.
    domains: usize,
}

impl First {
    /// Starts tracking the domains that are known at startup.
    pub(crate) fn of(domains: BTreeSet<DomainName>) -> Self {
        Self {
            untried: domains.iter().cloned().map(Job::Domain).chain([Job::Vtep]).collect(),
            domains: domains.len(),
            unapplied: domains,
        }
    }

    /// Records that a job succeeded or failed.
    pub(crate) fn note(&mut self, job: &Job, is_done: bool) {
        self.untried.remove(job);
        if let Job::Domain(domain) = job
            && is_done
        {
            self.unapplied.remove(domain);
        }
    }

    /// Whether every job has been attempted once, which completes the startup.
    pub(crate) fn is_tried(&self) -> bool {
        self.untried.is_empty()
    }

    /// Whether to cut over from the previous build's tables, after waiting for `waits`: either every domain has been
    /// applied, or the wait for the failing ones has timed out. A build that can apply no domain at all is presumably
    /// faulty, and never cuts over.
    pub(crate) fn may_take_over(&self, waits: Duration) -> bool {
        let some = self.unapplied.len() < self.domains;
        self.unapplied.is_empty() || some && self.is_tried() && waits >= TAKE_OVER_WITHOUT
    }

    /// Domains that have not been applied yet.
    pub(crate) fn unapplied(&self) -> &BTreeSet<DomainName> {
        &self.unapplied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(name: &str) -> DomainName {
        name.parse().expect("a label")
    }

    #[test]
    fn failing_domain_delays_cutover_until_timeout() {
        let (soon, late) = (TAKE_OVER_WITHOUT - Duration::from_secs(1), TAKE_OVER_WITHOUT);
        let (red, blue) = (Job::Domain(domain("red")), Job::Domain(domain("blue")));
        let mut first = First::of([domain("red"), domain("blue")].into());
        first.note(&Job::Vtep, true);
        first.note(&red, true);
        assert!(
            !first.is_tried() && !first.may_take_over(late),
            "blue has not been attempted"
        );
        first.note(&blue, false);
        assert!(first.is_tried(), "all jobs were attempted");
        assert!(
            !first.may_take_over(soon),
            "blue is only in the previous build's tables"
        );
        assert!(first.may_take_over(late), "the wait for blue times out");
        assert_eq!(*first.unapplied(), [domain("blue")].into());
        first.note(&blue, true);
        assert!(first.may_take_over(soon));
        first.note(&blue, false);
        assert!(
            first.may_take_over(soon),
            "a domain that was applied once stays in the tables"
        );
    }

    #[test]
    fn no_cutover_if_every_domain_fails() {
        let mut first = First::of([domain("red"), domain("blue")].into());
        for job in [Job::Vtep, Job::Domain(domain("red")), Job::Domain(domain("blue"))] {
            first.note(&job, false);
        }
        assert!(first.is_tried() && !first.may_take_over(10 * TAKE_OVER_WITHOUT));
        first.note(&Job::Domain(domain("red")), true);
        assert!(first.may_take_over(TAKE_OVER_WITHOUT));
    }

    #[test]
    fn vtep_failure_does_not_delay_cutover() {
        let mut first = First::of([domain("red")].into());
        first.note(&Job::Domain(domain("red")), true);
        first.note(&Job::Vtep, false);
        assert!(first.is_tried() && first.may_take_over(Duration::ZERO));
    }
}
