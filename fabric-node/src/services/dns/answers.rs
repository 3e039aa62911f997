//! Passes forwarded answers to the rules by DNS name.
//!
//! A caching client may later ask for a CNAME's target alone. The target is therefore remembered as one more address of
//! the name, so that it expires, survives restarts and migrates like the others.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use datapath::{DnsAnswers, PortId};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::zone::text;
use crate::blocking::blocking;

const CNAME_CHAIN_MAX: usize = 16;
const PRESSURE_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(300);

/// A forwarded question of one endpoint.
pub(super) struct Lookup<'a> {
    answers: &'a DnsAnswers,
    port: PortId,
    question: Name,
    /// The names under which the addresses are remembered.
    names: Vec<String>,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(answers: &'a DnsAnswers, port: PortId, question: Name) -> Self {
        let name = text(&question);
        let mut names = answers.names(port, alias_address(&name));
        if is_plain(&name) {
            names.push(name);
        }
        Self {
            answers,
            port,
            question,
            names,
        }
    }

    pub(super) fn has_rule(&self) -> bool {
        self.names.iter().any(|name| self.answers.has_rule_for(self.port, name))
    }

    /// Follows the CNAMEs from the question, and ignores records about other names.
    pub(super) fn learn(&self, records: &[Record]) -> Result<(), datapath::Error> {
        let (mut owner, mut found) = (&self.question, Vec::new());
        // Each name with its position in the chain. It gets only what follows, because anyone can point a CNAME at it.
        let mut names = Vec::from_iter(self.names.iter().map(|name| (name.clone(), 0)));
        while let Some((target, ttl)) = cname(records, owner).filter(|_| found.len() < CNAME_CHAIN_MAX) {
            let name = text(target);
            found.push((alias_address(&name), ttl));
            if is_plain(&name) && self.answers.has_rule_for(self.port, &name) {
                names.push((name, found.len()));
            }
            owner = target;
        }
        let own = records.iter().filter(|record| record.name == *owner);
        found.extend(own.filter_map(|record| Some((address(record)?, record.ttl))));
        let answers = names.iter().flat_map(|(name, position)| {
            found[*position..]
                .iter()
                .map(|(address, ttl)| (name.as_str(), *address, *ttl))
        });
        self.answers.learn(self.port, answers)
    }
}

pub(crate) async fn expire(answers: Arc<DnsAnswers>) {
    let mut last = Instant::now();
    loop {
        membership::timer::sleep(PRESSURE_INTERVAL).await;
        if last.elapsed() > EXPIRY_INTERVAL || answers.is_crowded() {
            last = Instant::now();
            if let Err(error) = blocking(|| answers.expire(Duration::ZERO)) {
                tracing::warn!(%error, "cannot remove old DNS answers");
            }
        }
    }
}

fn is_plain(name: &str) -> bool {
    name.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn cname<'a>(records: &'a [Record], owner: &Name) -> Option<(&'a Name, u32)> {
    records.iter().find_map(|record| match &record.data {
        RData::CNAME(target) if record.name == *owner => Some((&target.0, record.ttl)),
        _ => None,
    })
}

fn address(record: &Record) -> Option<IpAddr> {
    let RData::Unknown { code, rdata } = &record.data else {
        return None;
    };
    let address: IpAddr = match code {
        RecordType::A => <[u8; 4]>::try_from(&rdata.anything[..]).ok()?.into(),
        RecordType::AAAA => <[u8; 16]>::try_from(&rdata.anything[..]).ok()?.into(),
        _ => return None,
    };
    (!address.is_multicast()).then_some(address)
}

/// Stands for a CNAME's target. It is a multicast address of the reserved scope 0 (RFC 4291 section 2.7).
fn alias_address(target: &str) -> IpAddr {
    let mut octets = Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0).octets();
    octets[2..].copy_from_slice(&Sha256::digest(target)[..14]);
    octets.into()
}
