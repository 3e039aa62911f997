//! The prefixes of a rule, with their exceptions.

use std::collections::BTreeSet;
use std::ops::Deref;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::PolicyError;
use crate::object::SpecError;
use crate::types::prefix::Prefix;

/// Up to 64 distinct prefixes, sorted, and as many exceptions within them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "Vec<Prefix>", into = "Vec<Prefix>")]
pub struct Cidrs {
    prefixes: BTreeSet<Prefix>,
    except: Box<[Prefix]>,
}

impl Cidrs {
    pub const MAX: usize = 64;

    /// Adds exceptions. Each must be a smaller part of one of the prefixes.
    pub fn without(self, except: Self) -> Result<Self, PolicyError> {
        let is_inside = |part: &&Prefix| self.iter().any(|it| it != *part && it.net().contains(&part.net()));
        match except.iter().find(|part| !is_inside(part)) {
            Some(outside) => Err(PolicyError::ExceptOutside(*outside)),
            None => Ok(Self {
                except: except.prefixes.into_iter().collect(),
                ..self
            }),
        }
    }

    /// The exceptions, sorted.
    #[must_use]
    pub fn except(&self) -> &[Prefix] {
        &self.except
    }

    /// The exceptions as a list of their own, if there are any.
    pub(super) fn exceptions(&self) -> Option<Self> {
        (!self.except.is_empty()).then(|| Self {
            prefixes: self.except.iter().copied().collect(),
            except: Box::default(),
        })
    }

    /// Prefixes that cover exactly the matched addresses.
    pub(crate) fn matched(&self) -> Vec<IpNet> {
        let mut matched = Vec::new();
        for prefix in self.iter() {
            subtract(prefix.net(), &self.except, &mut matched);
        }
        matched
    }
}

/// Halves `prefix` until each part is inside an exception or overlaps none.
fn subtract(prefix: IpNet, except: &[Prefix], rest: &mut Vec<IpNet>) {
    if except.iter().any(|it| it.net().contains(&prefix)) {
        return;
    }
    let inside = Vec::from_iter(except.iter().copied().filter(|it| prefix.contains(&it.net())));
    match prefix.subnets(prefix.prefix_len() + 1) {
        Ok(halves) if !inside.is_empty() => halves.for_each(|half| subtract(half, &inside, rest)),
        _ => rest.push(prefix),
    }
}

impl Deref for Cidrs {
    type Target = BTreeSet<Prefix>;

    fn deref(&self) -> &BTreeSet<Prefix> {
        &self.prefixes
    }
}

impl TryFrom<Vec<Prefix>> for Cidrs {
    type Error = SpecError;

    fn try_from(given: Vec<Prefix>) -> Result<Self, SpecError> {
        SpecError::limit("cidrs", Self::MAX, given.len())?;
        let mut cidrs = Self::default();
        for prefix in given {
            if !cidrs.prefixes.insert(prefix) {
                return Err(SpecError::PrefixTwice(prefix));
            }
        }
        Ok(cidrs)
    }
}

impl From<Cidrs> for Vec<Prefix> {
    fn from(cidrs: Cidrs) -> Self {
        cidrs.prefixes.into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidrs(list: &str) -> Cidrs {
        serde_json::from_value(list.split_whitespace().collect()).unwrap()
    }

    #[test]
    fn exceptions_are_cut_out() {
        for (prefixes, except, matched) in [
            ("10.0.0.0/8 fd00::/8", "", "10.0.0.0/8 fd00::/8"),
            ("10.0.0.0/22", "10.0.1.0/24", "10.0.0.0/24 10.0.2.0/23"),
            ("10.0.0.0/30", "10.0.0.0/32 10.0.0.2/31 10.0.0.3/32", "10.0.0.1/32"),
            ("10.0.0.0/23 10.0.1.0/25", "10.0.1.0/24", "10.0.0.0/24"),
            ("0.0.0.0/0 ::/0", "8000::/2", "0.0.0.0/0 ::/1 c000::/2"),
        ] {
            let found = cidrs(prefixes).without(cidrs(except)).unwrap().matched();
            assert_eq!(Vec::from_iter(found.iter().map(IpNet::to_string)).join(" "), matched);
        }
    }

    #[test]
    fn exception_must_be_a_smaller_part_of_a_prefix() {
        for except in ["10.0.0.0/16", "10.0.0.0/8", "192.0.2.0/24", "fd00::/64"] {
            let result = cidrs("10.0.0.0/16").without(cidrs(except));
            assert!(matches!(result, Err(PolicyError::ExceptOutside(_))), "{except}");
        }
    }
}
