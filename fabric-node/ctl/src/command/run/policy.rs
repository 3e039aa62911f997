//! `policy propose`, `policy traffic` and `policy unused`.

use std::io::Write;

use fabric_client::types::traffic::{PastTraffic, PeriodQuery, Proposal, ProposalQuery, UnusedRules};

use super::Session;
use super::observe::path;
use crate::args::{Output, PolicyCommand};
use crate::error::Problem;
use crate::output::traffic;

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn policy(&mut self, command: PolicyCommand) -> Result<(), Problem> {
        let (PolicyCommand::Propose { period, .. } | PolicyCommand::Traffic(period) | PolicyCommand::Unused(period)) =
            &command;
        let domain = period
            .scope
            .as_ref()
            .or(period.domain.as_ref())
            .ok_or(Problem::NoDomain)?
            .to_string();
        let since = period.since.clone();
        let warnings = match command {
            PolicyCommand::Propose {
                by,
                include_unconfirmed,
                kubernetes,
                namespace,
                ..
            } => {
                let query = ProposalQuery {
                    by: by.join(","),
                    since,
                    include_unconfirmed,
                    kubernetes,
                    namespace,
                };
                let proposal: Proposal = self.client.get(&path(&domain, "proposal", &query)?).await?;
                // The text already is the YAML that `apply` reads.
                if self.output == Output::Yaml {
                    self.output = Output::Table;
                }
                self.show(&proposal, traffic::proposal)?;
                [traffic::gaps(&proposal.review.gaps), proposal.warnings].concat()
            }
            PolicyCommand::Traffic(_) => {
                let past: PastTraffic = self
                    .client
                    .get(&path(&domain, "traffic", &PeriodQuery { since })?)
                    .await?;
                self.show(&past, |past| traffic::table(past, usize::MAX))?;
                traffic::gaps(&past.gaps)
            }
            PolicyCommand::Unused(_) => {
                let unused: UnusedRules = self
                    .client
                    .get(&path(&domain, "unused-rules", &PeriodQuery { since })?)
                    .await?;
                self.show(&unused, traffic::unused)?;
                traffic::gaps(&unused.gaps)
            }
        };
        self.warn(&warnings)
    }
}
