//! `apply` and `diff -f`.

use std::convert::Infallible;
use std::io::{IsTerminal as _, Write};
use std::time::Duration;

use fabric_client::Client;
use fabric_client::types::{Applied, Apply, Progress};

use super::{Session, dry_run, replicas_parameter};
use crate::args::{ApplyArgs, CompareArgs};
use crate::command::files;
use crate::error::Problem;
use crate::output::{changes, observe, tables, traffic};

/// Manifests larger than this many bytes get a progress bar.
const LARGE: usize = 256 * 1024;
const BAR: usize = 40;

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn apply(&mut self, args: ApplyArgs) -> Result<(), Problem> {
        let manifests = files::read_for_apply(&args.files, args.recursive, args.prune)?;
        let is_large = manifests.iter().map(|it| it.text.len()).sum::<usize>() > LARGE;
        let progress_id = (is_large && std::io::stderr().is_terminal()).then(rand::random);
        let request = Apply {
            manifests,
            objects: Vec::new(),
            wait: args.wait,
            dry_run: args.dry_run,
            since: args.since,
            prune: args.prune,
            owner: args.owner.as_ref().map(ToString::to_string),
            progress_id,
        };
        let path = format!("/v1/apply{}", replicas_parameter('?', args.replicas));
        let answer = tokio::select! {
            answer = self.client.post_if::<Applied>(&path, &request, args.only_if.as_ref()) => answer,
            never = progress(&self.client, progress_id.unwrap_or(0), self.err), if progress_id.is_some() => match never {},
        };
        if progress_id.is_some() {
            write!(self.err, "\r\x1b[K")?;
        }
        let answer = answer.map_err(|error| match error.into() {
            Problem::Silent(why) if !args.dry_run => Problem::Silent(format!(
                "{why}; repeat the apply: until a large one is complete, the domain's traffic may be denied"
            )),
            other => other,
        })?;
        if !args.dry_run {
            return self.applied(answer, args.replicas);
        }
        self.show(&answer, |answer| {
            dry_run(&tables::applied(answer))
                + &answer.cut.as_ref().map(observe::cut).unwrap_or_default()
                + &answer.denied.as_ref().map(traffic::denied).unwrap_or_default()
        })?;
        if let Some(denied) = &answer.denied {
            self.warn(&traffic::gaps(&denied.gaps))?;
        }
        if let Some(cut) = &answer.cut {
            self.warn(&observe::gaps(&cut.coverage, cut.more))?;
        }
        self.warn(&answer.warnings)
    }

    pub(super) async fn compare(&mut self, args: CompareArgs) -> Result<(), Problem> {
        let request = Apply {
            manifests: files::read_for_apply(&args.files, args.recursive, args.prune)?,
            dry_run: true,
            prune: args.prune,
            owner: args.owner.as_ref().map(ToString::to_string),
            ..Apply::default()
        };
        let mut answer = self.client.apply(&request).await?;
        answer.objects.retain(|it| it.before != it.after);
        self.show(&answer, changes::pending)?;
        self.warn(&answer.warnings)?;
        if answer.objects.is_empty() && answer.pruned.is_empty() {
            Ok(())
        } else {
            Err(Problem::Differs)
        }
    }
}

async fn progress(client: &Client, id: u32, err: &mut impl Write) -> Infallible {
    let mut line = "validating".to_owned();
    loop {
        if let Ok(Progress {
            written,
            total: total @ 1..,
        }) = client.get(&format!("/v1/progress/{id}")).await
        {
            line = format!("[{:BAR$}] {written}/{total}", "#".repeat(BAR * written / total));
        }
        // Failing to draw the progress bar must not abort the apply.
        let _ = write!(err, "\r{line}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
