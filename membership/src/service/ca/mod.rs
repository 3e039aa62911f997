//! The certificate authority: enrollment, renewal and rotation.

pub(crate) mod api_certificate;
pub(crate) mod authority;
pub(crate) mod certificates;
pub(crate) mod enrollment;
pub(crate) mod renewal;
pub(crate) mod rotation;
pub(crate) mod users;
