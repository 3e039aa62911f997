//! Tracks the first pass over all domains after startup.
//!
//! A domain that fails delays the cutover of a hitless upgrade, but does not keep the node from becoming ready.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay::name::DomainName;

use super::queue::Job;

/// How long failing domains may delay the cutover. After that, keeping the other domains up to date matters more than
/// preserving what the previous build programmed for the failing ones.
pub(crate) const CUTOVER_TIMEOUT: Duration = Duration::from_secs(300);

/// The startup jobs that are still outstanding. The default value has none.
#[derive(Debug, Default)]
pub(crate) struct InitialSync {
    untried: BTreeSet<Job>,
    unapplied: BTreeSet<DomainName>,
    /// The number of domains at startup.
    domain_count: usize,
}

impl InitialSync {
    /// Starts tracking the domains that are known at startup.
    pub(crate) fn new(domains: BTreeSet<DomainName>) -> Self {
        Self {
            untried: domains.iter().cloned().map(Job::Domain).chain([Job::Vtep]).collect(),
            domain_count: domains.len(),
            unapplied: domains,
        }
    }

    /// Records that a job succeeded or failed.
    pub(crate) fn record(&mut self, job: &Job, is_done: bool) {
        self.untried.remove(job);
        if let Job::Domain(domain) = job
            && is_done
        {
            self.unapplied.remove(domain);
        }
    }

    /// Whether every job has been attempted once, which completes the startup.
    pub(crate) fn all_attempted(&self) -> bool {
        self.untried.is_empty()
    }

    /// Whether to cut over from the previous build's tables, after waiting for `waits`: either every domain has been
    /// applied, or the wait for the failing ones has timed out. A build that can apply no domain at all is presumably
    /// faulty, and never cuts over.
    pub(crate) fn may_cut_over(&self, waits: Duration) -> bool {
        let some = self.unapplied.len() < self.domain_count;
        self.unapplied.is_empty() || some && self.all_attempted() && waits >= CUTOVER_TIMEOUT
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
        let (soon, late) = (CUTOVER_TIMEOUT - Duration::from_secs(1), CUTOVER_TIMEOUT);
        let (red, blue) = (Job::Domain(domain("red")), Job::Domain(domain("blue")));
        let mut first = InitialSync::new([domain("red"), domain("blue")].into());
        first.record(&Job::Vtep, true);
        first.record(&red, true);
        assert!(
            !first.all_attempted() && !first.may_cut_over(late),
            "blue has not been attempted"
        );
        first.record(&blue, false);
        assert!(first.all_attempted(), "all jobs were attempted");
        assert!(!first.may_cut_over(soon), "blue is only in the previous build's tables");
        assert!(first.may_cut_over(late), "the wait for blue times out");
        assert_eq!(*first.unapplied(), [domain("blue")].into());
        first.record(&blue, true);
        assert!(first.may_cut_over(soon));
        first.record(&blue, false);
        assert!(
            first.may_cut_over(soon),
            "a domain that was applied once stays in the tables"
        );
    }

    #[test]
    fn no_cutover_if_every_domain_fails() {
        let mut first = InitialSync::new([domain("red"), domain("blue")].into());
        for job in [Job::Vtep, Job::Domain(domain("red")), Job::Domain(domain("blue"))] {
            first.record(&job, false);
        }
        assert!(first.all_attempted() && !first.may_cut_over(10 * CUTOVER_TIMEOUT));
        first.record(&Job::Domain(domain("red")), true);
        assert!(first.may_cut_over(CUTOVER_TIMEOUT));
    }

    #[test]
    fn vtep_failure_does_not_delay_cutover() {
        let mut first = InitialSync::new([domain("red")].into());
        first.record(&Job::Domain(domain("red")), true);
        first.record(&Job::Vtep, false);
        assert!(first.all_attempted() && first.may_cut_over(Duration::ZERO));
    }
}
