//! Finds the prefixes that overlap another, in logarithmic time.

use ipnet::IpNet;
use rpds::RedBlackTreeSetSync;

/// A set of prefixes, each with one or more values. It is cheap to clone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PrefixIndex<T: Ord>(
    /// `None` is never stored. It sorts first, and so serves as the start of a range.
    RedBlackTreeSetSync<(IpNet, Option<T>)>,
);

impl<T: Ord> Default for PrefixIndex<T> {
    fn default() -> Self {
        Self(RedBlackTreeSetSync::new_sync())
    }
}

impl<T: Ord> FromIterator<(IpNet, T)> for PrefixIndex<T> {
    fn from_iter<I: IntoIterator<Item = (IpNet, T)>>(entries: I) -> Self {
        let mut index = Self::default();
        entries
            .into_iter()
            .for_each(|(prefix, value)| index.set(prefix, value, true));
        index
    }
}

impl<T: Ord> PrefixIndex<T> {
    /// Adds or removes an entry.
    pub(crate) fn set(&mut self, prefix: IpNet, value: T, present: bool) {
        let entry = (prefix.trunc(), Some(value));
        match present {
            true => self.0.insert_mut(entry),
            false => drop(self.0.remove_mut(&entry)),
        }
    }

    /// The entries that have an address in common with `prefix`: first those that it contains, then the wider ones.
    pub(crate) fn overlapping(&self, prefix: impl Into<IpNet>) -> impl Iterator<Item = (IpNet, &T)> {
        let prefix = prefix.into().trunc();
        let inside = self
            .0
            .range((prefix, None)..)
            .take_while(move |(it, _)| prefix.contains(it));
        let wider = std::iter::successors(prefix.supernet(), IpNet::supernet).take_while(|_| !self.0.is_empty());
        let wider = wider.flat_map(|outer| self.0.range((outer, None)..).take_while(move |(it, _)| *it == outer));
        inside
            .chain(wider)
            .filter_map(|(prefix, value)| Some((*prefix, value.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::prefix::overlap;

    #[test]
    fn index_finds_the_same_overlaps_as_a_scan() {
        let all = "0.0.0.0/0 10.0.0.0/8 10.0.0.0/24 10.0.0.7/32 10.0.1.0/24 10.0.0.0/23 11.0.0.0/8 ::/0 fd00::/64 fd00::1/128";
        let all = Vec::from_iter(all.split(' ').map(|it| it.parse::<IpNet>().unwrap()));
        let index = PrefixIndex::from_iter(all.iter().copied().zip(0..));
        for &prefix in &all {
            let mut found = Vec::from_iter(index.overlapping(prefix).map(|(_, position)| *position));
            found.sort_unstable();
            assert_eq!(
                found,
                Vec::from_iter((0..all.len()).filter(|it| overlap(all[*it], prefix)))
            );
        }
    }
}
