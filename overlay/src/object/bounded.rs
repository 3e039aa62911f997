//! A list with a maximum length.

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

impl<T, const MAX: usize> TryFrom<Vec<T>> for Bounded<T, MAX> {
    type Error = SpecError;

    fn try_from(items: Vec<T>) -> Result<Self, SpecError> {
        SpecError::limit("items", MAX, items.len())?;
        Ok(Self(items.into()))
    }
}
