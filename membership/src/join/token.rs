//! Join tokens and the anchor's record of them.
//!
//! [`Tokens`] stores only hashes of the secrets. It does no I/O: its owner must persist it before responding.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;
use zeroize::Zeroize;

use crate::id::{ClusterId, Label, NodeId};

const PREFIX: &str = "fabric1.";
/// Maximum length of an encoded token.
const TEXT_MAX: usize = 8 * 1024;
/// Maximum lifetime of a token.
const TTL_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// Maximum tokens that an anchor stores, including used and expired ones.
const TOKENS_MAX: usize = 1_000;
/// Maximum nodes that one token admits.
const USES_MAX: u32 = 800;
/// How long an expired token is kept, so that it is refused as expired rather than unknown.
const EXPIRED_RETENTION: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Maximum names reserved for nodes that other anchors admit.
const RESERVATIONS_MAX: usize = 2000;
/// How long an admitted node's name stays reserved while it has yet to start.
const NAME_RESERVATION_TTL: Duration = Duration::from_secs(10 * 60);

/// The public identifier of a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenId(pub(crate) [u8; 8]);

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&data_encoding::HEXLOWER.encode(&self.0))
    }
}

/// The secret part of a token. It is zeroized on drop and hidden in debug output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret(pub(crate) [u8; 32]);

impl Drop for Secret {
    fn drop(&mut self) {
        self.0.zeroize();
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// A credential for joining a cluster, redeemable at the anchor that created it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The cluster it is for.
    pub cluster: ClusterId,
    /// The anchor that created it.
    pub anchor: NodeId,
    /// That anchor's addresses, in order of preference.
    pub seeds: Vec<SocketAddr>,
    /// The root certificate (DER) that authenticates the anchor.
    pub root: Bytes,
    /// The token's identifier.
    pub id: TokenId,
    /// The secret that authorises the join.
    pub secret: Secret,
}

/// Why a string is not a valid token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenTextError {
    /// The prefix is missing.
    #[error("it does not start with {PREFIX}")]
    Prefix,
    /// It is truncated, corrupted or has trailing data.
    #[error("it is damaged; copy all of it")]
    Damaged,
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = postcard::to_stdvec(self).map_err(|_| fmt::Error)?;
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Token {
    type Err = TokenTextError;

    fn from_str(text: &str) -> Result<Self, TokenTextError> {
        // Mail and terminals wrap a token, and editors add a byte order mark.
        let text = text.replace(|c: char| c.is_whitespace() || c == '\u{feff}', "");
        let coded = text.strip_prefix(PREFIX).ok_or(TokenTextError::Prefix)?;
        if coded.len() > TEXT_MAX {
            return Err(TokenTextError::Damaged);
        }
        let bytes = URL_SAFE_NO_PAD.decode(coded).map_err(|_| TokenTextError::Damaged)?;
        match postcard::take_from_bytes(&bytes) {
            Ok((token, [])) => Ok(token),
            _ => Err(TokenTextError::Damaged),
        }
    }
}

/// Why a token was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Refusal {
    /// The token does not exist, or the secret is wrong.
    #[error("this anchor does not know the token")]
    Unknown,
    /// Other nodes have spent all its uses, or it was revoked.
    #[error("the token is used up or revoked")]
    UsedUp,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
}

/// Why a token could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CreateError {
    /// The number of uses is zero or above the maximum.
    #[error("a token is for 1 to {USES_MAX} nodes, not {0}")]
    Uses(u32),
    /// The lifetime is too short or too long.
    #[error("a token lasts at least a second and at most 30 days, not {}s", .0.as_secs())]
    Ttl(Duration),
    /// The anchor stores the maximum number of tokens.
    #[error("there are {TOKENS_MAX} tokens already; wait until some have expired")]
    Full,
}

/// The result of redeeming a valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Redeemed {
    /// This key was already admitted, with this certificate (DER).
    Again(Bytes),
    /// The key is new, and the token has a use left.
    Fresh,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Entry {
    secret_hash: [u8; 32],
    uses: u32,
    /// Since 1970-01-01 UTC.
    expires: Duration,
    /// The keys admitted with this token.
    bound: Vec<AdmittedKey>,
}

/// A key admitted with a token.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct AdmittedKey {
    key: [u8; 32],
    /// The requested node name.
    name: Label,
    certificate: Bytes,
    /// Since 1970-01-01 UTC.
    at: Duration,
}

/// The tokens that an anchor has issued.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Tokens {
    entries: BTreeMap<TokenId, Entry>,
    /// Names reserved for nodes that another anchor is admitting.
    promised: Vec<NameReservation>,
}

/// A temporary reservation of a node name.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct NameReservation {
    node: NodeId,
    name: Label,
    /// Since 1970-01-01 UTC.
    at: Duration,
}

/// A usable token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenSummary {
    /// In hexadecimal.
    pub id: String,
    /// How many more nodes it admits.
    pub uses_left: u32,
    /// Since 1970-01-01 UTC.
    pub expires: Duration,
}

impl Entry {
    /// A token with far more than the longest lifetime left was created while the clock was ahead.
    fn is_expired(&self, now: Duration) -> bool {
        self.expires <= now || self.expires > now + 2 * TTL_MAX
    }
}

impl Tokens {
    pub(crate) fn usable(&self, now: Duration) -> Vec<TokenSummary> {
        let valid = self.entries.iter().filter(|(_, entry)| !entry.is_expired(now));
        let summaries = valid.map(|(id, entry)| TokenSummary {
            id: data_encoding::HEXLOWER.encode(&id.0),
            uses_left: entry.uses.saturating_sub(entry.bound.len() as u32),
            expires: entry.expires,
        });
        summaries.filter(|token| token.uses_left > 0).collect()
    }

    pub(crate) fn revoke(&mut self, hex_id: &str) {
        let matching = self
            .entries
            .iter_mut()
            .filter(|(id, _)| data_encoding::HEXLOWER.encode(&id.0) == hex_id);
        matching.for_each(|(_, entry)| entry.uses = 0);
    }

    /// Records a token that admits `uses` nodes until `now + ttl`. `id` and `secret` must be random.
    pub fn create(
        &mut self,
        id: TokenId,
        secret: &Secret,
        uses: u32,
        ttl: Duration,
        now: Duration,
    ) -> Result<(), CreateError> {
        if !(1..=USES_MAX).contains(&uses) {
            return Err(CreateError::Uses(uses));
        }
        if ttl < Duration::from_secs(1) || ttl > TTL_MAX {
            return Err(CreateError::Ttl(ttl));
        }
        self.entries.retain(|_, entry| entry.expires + EXPIRED_RETENTION > now);
        if self.entries.len() >= TOKENS_MAX {
            self.entries.retain(|_, entry| entry.expires > now);
        }
        if self.entries.len() >= TOKENS_MAX {
            return Err(CreateError::Full);
        }
        self.entries.insert(
            id,
            Entry {
                secret_hash: hash(secret),
                uses,
                expires: now + ttl,
                bound: Vec::new(),
            },
        );
        Ok(())
    }

    /// Checks whether the token admits `key`. A key that was already admitted gets the same certificate again, because
    /// the first response may have been lost.
    pub fn redeem(&self, id: TokenId, secret: &Secret, key: &[u8; 32], now: Duration) -> Result<Redeemed, Refusal> {
        let entry = self.entries.get(&id).ok_or(Refusal::Unknown)?;
        if !bool::from(entry.secret_hash.ct_eq(&hash(secret))) {
            return Err(Refusal::Unknown);
        }
        if let Some(bound) = entry.bound.iter().find(|bound| bound.key == *key) {
            return Ok(Redeemed::Again(bound.certificate.clone()));
        }
        if entry.is_expired(now) {
            return Err(Refusal::Expired);
        }
        if entry.bound.len() >= entry.uses as usize {
            return Err(Refusal::UsedUp);
        }
        Ok(Redeemed::Fresh)
    }

    /// Spends one use on a key for which `redeem` returned [`Redeemed::Fresh`].
    pub fn bind(&mut self, id: TokenId, key: [u8; 32], name: Label, certificate: Bytes, now: Duration) {
        if let Some(entry) = self.entries.get_mut(&id) {
            let at = now;
            entry.bound.push(AdmittedKey {
                key,
                name,
                certificate,
                at,
            });
        }
    }

    /// Reserves a name for a node that another anchor is about to admit.
    pub fn reserve_name(&mut self, node: NodeId, name: Label, now: Duration) {
        self.promised
            .retain(|promised| promised.node != node && is_recent(promised.at, now));
        if self.promised.len() < RESERVATIONS_MAX {
            self.promised.push(NameReservation { node, name, at: now });
        }
    }

    /// The IDs and names of the nodes that any anchor admitted in the last ten minutes. Their node records may not have
    /// arrived yet.
    pub fn recently_admitted(&self, now: Duration) -> impl Iterator<Item = (NodeId, &Label)> {
        let bound = self.entries.values().flat_map(|entry| &entry.bound);
        let bound = bound.map(|bound| (NodeId::of_key(&bound.key), &bound.name, bound.at));
        let promised = self
            .promised
            .iter()
            .map(|promised| (promised.node, &promised.name, promised.at));
        let all = bound.chain(promised).filter(move |(_, _, at)| is_recent(*at, now));
        all.map(|(node, name, _)| (node, name))
    }

    /// Decodes the stored form, or the older one without name reservations.
    pub fn decode(bytes: &[u8]) -> Result<Self, postcard::Error> {
        let before = || {
            let entries = postcard::from_bytes(bytes)?;
            Ok(Self {
                entries,
                promised: Vec::new(),
            })
        };
        postcard::from_bytes(bytes).or_else(|_| before())
    }
}

fn is_recent(at: Duration, now: Duration) -> bool {
    at.abs_diff(now) < NAME_RESERVATION_TTL
}

fn hash(secret: &Secret) -> [u8; 32] {
    Sha256::new_with_prefix(b"fabric token\0")
        .chain_update(secret.0)
        .finalize()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1_800_000_000);
    const HOUR: Duration = Duration::from_secs(3_600);
    const ID: TokenId = TokenId([1; 8]);
    const SECRET: Secret = Secret([2; 32]);

    fn tokens_with_uses(uses: u32) -> Tokens {
        let mut tokens = Tokens::default();
        tokens.create(ID, &SECRET, uses, HOUR, NOW).unwrap();
        tokens
    }

    #[test]
    fn token_round_trips_and_debug_hides_secret() {
        let token = Token {
            cluster: ClusterId::from_random([3; 16]),
            anchor: NodeId::of_key(&[4; 32]),
            seeds: vec!["192.0.2.1:7946".parse().unwrap(), "[2001:db8::1]:7946".parse().unwrap()],
            root: Bytes::from_static(&[5; 300]),
            id: ID,
            secret: SECRET,
        };
        let text = token.to_string();
        assert!(text.starts_with("fabric1."));
        assert_eq!(format!(" {text}\n").parse(), Ok(token.clone()));
        assert_eq!(text[..text.len() - 4].parse::<Token>(), Err(TokenTextError::Damaged));
        assert_eq!(format!("{text}AAAA").parse::<Token>(), Err(TokenTextError::Damaged));
        assert_eq!("token".parse::<Token>(), Err(TokenTextError::Prefix));
        assert!(!format!("{token:?}").contains("2, 2, 2"));
    }

    #[test]
    fn key_spends_one_use_and_retry_returns_same_certificate() {
        let mut tokens = tokens_with_uses(1);
        assert_eq!(tokens.redeem(ID, &SECRET, &[7; 32], NOW), Ok(Redeemed::Fresh));
        let name: Label = "seven".parse().unwrap();
        tokens.bind(ID, [7; 32], name.clone(), Bytes::from_static(b"certificate"), NOW);
        assert_eq!(
            tokens.recently_admitted(NOW).collect::<Vec<_>>(),
            [(NodeId::of_key(&[7; 32]), &name)]
        );
        assert_eq!(tokens.recently_admitted(NOW + NAME_RESERVATION_TTL).count(), 0);
        let again = Ok(Redeemed::Again(Bytes::from_static(b"certificate")));
        assert_eq!(tokens.redeem(ID, &SECRET, &[7; 32], NOW + 2 * HOUR), again);
        assert_eq!(tokens.redeem(ID, &SECRET, &[8; 32], NOW), Err(Refusal::UsedUp));
    }

    #[test]
    fn name_reservations_persist_and_expire() {
        let (mut tokens, node) = (tokens_with_uses(1), NodeId::of_key(&[9; 32]));
        let before = postcard::to_stdvec(&tokens.entries).unwrap();
        assert_eq!(
            Tokens::decode(&before).unwrap().entries.len(),
            1,
            "the older format is readable"
        );
        let names = ["nine".parse::<Label>().unwrap(), "ten".parse().unwrap()];
        for name in &names {
            tokens.reserve_name(node, name.clone(), NOW);
        }
        let tokens = Tokens::decode(&postcard::to_stdvec(&tokens).unwrap()).unwrap();
        assert_eq!(
            tokens.recently_admitted(NOW).collect::<Vec<_>>(),
            [(node, &names[1])],
            "one reservation per node"
        );
        assert_eq!(tokens.recently_admitted(NOW + NAME_RESERVATION_TTL).count(), 0);
    }

    #[test]
    fn unknown_and_expired_tokens_are_refused() {
        let tokens = tokens_with_uses(2);
        assert_eq!(
            tokens.redeem(ID, &Secret([9; 32]), &[7; 32], NOW),
            Err(Refusal::Unknown)
        );
        assert_eq!(
            tokens.redeem(TokenId([9; 8]), &SECRET, &[7; 32], NOW),
            Err(Refusal::Unknown)
        );
        assert_eq!(tokens.redeem(ID, &SECRET, &[7; 32], NOW + HOUR), Err(Refusal::Expired));
    }

    #[test]
    fn token_limits_are_enforced() {
        let mut tokens = Tokens::default();
        assert_eq!(tokens.create(ID, &SECRET, 0, HOUR, NOW), Err(CreateError::Uses(0)));
        assert_eq!(
            tokens.create(ID, &SECRET, 1, Duration::ZERO, NOW),
            Err(CreateError::Ttl(Duration::ZERO))
        );
        for n in 0..TOKENS_MAX as u64 {
            tokens.create(TokenId(n.to_be_bytes()), &SECRET, 1, HOUR, NOW).unwrap();
        }
        assert_eq!(
            tokens.create(TokenId([255; 8]), &SECRET, 1, HOUR, NOW),
            Err(CreateError::Full)
        );
        tokens.create(TokenId([255; 8]), &SECRET, 1, HOUR, NOW + HOUR).unwrap();
    }

    #[test]
    fn stored_tokens_contain_no_secret() {
        let bytes = postcard::to_stdvec(&tokens_with_uses(1)).unwrap();
        assert!(!bytes.windows(SECRET.0.len()).any(|window| window == SECRET.0));
    }
}
