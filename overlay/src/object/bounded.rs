//! Lists and numbers with limits.

use std::ops::Deref;

use serde::{Deserialize, Serialize};

use super::SpecError;

/// At most `MAX` items, in the order given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<T>")]
pub struct Bounded<T, const MAX: usize>(Box<[T]>);

impl<T, const MAX: usize> Default for Bounded<T, MAX> {
    fn default() -> Self {
        Self(Box::default())
    }
}

impl<T, const MAX: usize> Deref for Bounded<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T, const MAX: usize> Bounded<T, MAX> {
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.iter_mut()
    }

    pub(crate) fn retain(&mut self, keep: impl FnMut(&T) -> bool) {
        self.0 = std::mem::take(&mut self.0).into_iter().filter(keep).collect();
    }
}

impl<T, const MAX: usize> TryFrom<Vec<T>> for Bounded<T, MAX> {
    type Error = SpecError;

    fn try_from(items: Vec<T>) -> Result<Self, SpecError> {
        SpecError::limit("items", MAX, items.len())?;
        Ok(Self(items.into()))
    }
}

/// A number from `MIN` to `MAX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub struct Ranged<const MIN: u16, const MAX: u16>(u16);

impl<const MIN: u16, const MAX: u16> Ranged<MIN, MAX> {
    #[must_use]
    pub fn get(self) -> u16 {
        self.0
    }
}

impl<const MIN: u16, const MAX: u16> TryFrom<u64> for Ranged<MIN, MAX> {
    type Error = SpecError;

    fn try_from(given: u64) -> Result<Self, SpecError> {
        u16::try_from(given)
            .ok()
            .filter(|it| (MIN..=MAX).contains(it))
            .map(Self)
            .ok_or(SpecError::Range(MIN, MAX, given))
    }
}
