//! `trace` and `flows`.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use fabric_client::types::Object;
use fabric_client::types::error::ApiError;
use fabric_client::types::observe::{Flow, Flows, FlowsQuery, Trace, TraceQuery};
use ipnet::IpNet;
use membership::id::Label;
use overlay::text::escape;
use serde::Serialize;

use super::Session;
use crate::args::{FlowsArgs, Output, TraceArgs};
use crate::command::watch::reader_is_gone;
use crate::error::Problem;
use crate::output::{observe, show};

/// Much shorter than the 10 s for which a closed connection stays listed.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);

/// The protocol and port of a well-known service. Other text is returned unchanged.
fn service(name: &str) -> &str {
    match &*name.to_ascii_lowercase() {
        "ping" => "icmp",
        "ssh" => "tcp/22",
        "smtp" => "tcp/25",
        "dns" | "domain" => "udp/53",
        "http" => "tcp/80",
        "ntp" => "udp/123",
        "ldap" => "tcp/389",
        "https" => "tcp/443",
        "mysql" => "tcp/3306",
        "rdp" => "tcp/3389",
        "postgres" | "postgresql" => "tcp/5432",
        "redis" => "tcp/6379",
        _ => name,
    }
}

/// Splits `NAME:PORT`, `IPV4:PORT` or `[IPV6]:PORT`.
fn split_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text
        .rsplit_once(':')
        .filter(|_| text.parse::<std::net::IpAddr>().is_err())?;
    Some((host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?))
}

impl<O: Write, E: Write> Session<'_, O, E> {
    pub(super) async fn trace(&mut self, mut args: TraceArgs) -> Result<(), Problem> {
        if let Some((host, port)) = split_port(&args.destination) {
            args.protocol = match &*args.protocol.to_ascii_lowercase() {
                "icmp" => format!("tcp/{port}"),
                protocol @ ("tcp" | "udp" | "sctp") => format!("{protocol}/{port}"),
                _ => return Err(Problem::Usage("give the port only once".into())),
            };
            args.destination = host;
        }
        for end in [&args.source, &args.destination] {
            let zone = end
                .trim_end_matches('.')
                .strip_suffix(".internal")
                .and_then(|it| it.rsplit_once('.'));
            args.domain = args.domain.or(zone.and_then(|(_, domain)| domain.parse().ok()));
        }
        let query = TraceQuery {
            source: unqualified(&args.source, &mut args.domain)?,
            destination: unqualified(&args.destination, &mut args.domain)?,
            protocol: service(&args.protocol).to_owned(),
            ipv6: args.ipv6,
            live: args.live,
            timeout_s: Some(args.timeout),
        };
        let trace: Trace = self
            .client
            .get(&path(args.domain.ok_or(Problem::NoDomain)?.as_str(), "trace", &query)?)
            .await?;
        self.show(&trace, observe::trace)?;
        self.warn(&[trace.warnings, observe::gaps(&trace.coverage, false)].concat())?;
        Err(Problem::Api(ApiError::refused(
            match trace.paths.first().and_then(|it| it.reason.as_ref()) {
                _ if trace.allowed => return Ok(()),
                Some(reason) if trace.live => format!("the packets were not seen arriving: {reason}"),
                Some(reason) => format!("the connection is not allowed: {reason}"),
                None => "no packet was seen; send some during the trace, or run it without --live".into(),
            },
        )))
    }

    pub(super) async fn flows(&mut self, mut args: FlowsArgs) -> Result<(), Problem> {
        match args.scope {
            Some(domain) if !domain.contains('/') && args.domain.is_none() => args.domain = Some(label(&domain)?),
            Some(_) if args.endpoint.is_some() => {
                return Err(Problem::Usage("for two ends, use --from and --to".into()));
            }
            end => args.endpoint = args.endpoint.or(end),
        }
        let [endpoint, from, to] =
            [args.endpoint, args.from, args.to].map(|it| it.map(|it| unqualified(&it, &mut args.domain)).transpose());
        let FlowsArgs {
            dropped,
            protocol,
            port,
            host,
            ..
        } = args;
        let query = FlowsQuery {
            dropped,
            endpoint: endpoint?,
            from: from?,
            to: to?,
            protocol,
            port,
            host,
            limit: Some(args.limit),
        };
        let domains = match args.domain {
            Some(domain) => vec![domain.to_string()],
            None => self
                .client
                .get::<Vec<Object>>("/v1/domains")
                .await?
                .into_iter()
                .map(|it| it.name)
                .collect(),
        };
        if args.follow {
            return tokio::select! {
                ended = self.follow(&domains, &query) => ended,
                _ = tokio::signal::ctrl_c() => Ok(()),
            };
        }
        let all = self.fetch_flows(&domains, &query).await?;
        self.show(&all, |it| observe::flows(&it.flows))?;
        self.warn(&observe::gaps(&all.coverage, all.more))
    }

    async fn fetch_flows(&self, domains: &[String], query: &FlowsQuery) -> Result<Flows, Problem> {
        let mut all = Flows::default();
        for domain in domains {
            let part: Flows = self.client.get(&path(domain, "flows", query)?).await?;
            all.flows.extend(part.flows);
            all.more |= part.more;
            all.coverage.partial |= part.coverage.partial;
            all.coverage.unreachable.extend(part.coverage.unreachable);
        }
        Ok(all)
    }

    async fn follow(&mut self, domains: &[String], query: &FlowsQuery) -> Result<(), Problem> {
        let key = |it: &Flow| {
            let drops = it.reason.clone().zip(it.sent.map(|it| it.packets));
            (
                it.domain.clone(),
                it.protocol.clone(),
                it.source.clone(),
                it.destination.clone(),
                it.state.clone(),
                drops,
            )
        };
        let (mut known, mut warned, mut has_header) = (BTreeSet::new(), Vec::new(), false);
        while !reader_is_gone(io::stdout()) {
            let all = self.fetch_flows(domains, query).await?;
            let before = std::mem::replace(&mut known, all.flows.iter().map(key).collect());
            let new = Vec::from_iter(all.flows.into_iter().rev().filter(|it| !before.contains(&key(it))));
            match self.output {
                _ if new.is_empty() => {}
                Output::Json => new
                    .iter()
                    .try_for_each(|it| writeln!(self.out, "{}", escape(&serde_json::json!(it).to_string())))?,
                Output::Yaml => show::documents(self.out, &new)?,
                _ => observe::flows(&new)
                    .lines()
                    .skip(std::mem::replace(&mut has_header, true).into())
                    .try_for_each(|it| writeln!(self.out, "{it}"))?,
            }
            let gaps = observe::gaps(&all.coverage, all.more);
            if gaps != warned {
                self.warn(&gaps)?;
                warned = gaps;
            }
            tokio::time::sleep(FOLLOW_INTERVAL).await;
        }
        Ok(())
    }
}

/// Removes `DOMAIN/` from an end, and records that domain.
fn unqualified(end: &str, domain: &mut Option<Label>) -> Result<String, Problem> {
    let Some((own, name)) = end.split_once('/').filter(|_| end.parse::<IpNet>().is_err()) else {
        return Ok(end.into());
    };
    match domain.get_or_insert(label(own)?) {
        same if same.as_str() == own => Ok(name.into()),
        other => Err(Problem::Api(ApiError::refused(format!(
            "domains {other} and {own} are isolated; they reach each other only at external addresses"
        )))),
    }
}

fn label(text: &str) -> Result<Label, Problem> {
    text.parse::<Label>()
        .map_err(|error| Problem::Api(ApiError::bad_request(error.to_string())))
}

pub(super) fn path(domain: &str, resource: &str, query: &impl Serialize) -> io::Result<String> {
    Ok(format!(
        "/v1/domains/{domain}/{resource}?{}",
        serde_urlencoded::to_string(query).map_err(io::Error::other)?
    ))
}
