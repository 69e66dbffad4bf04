//! The first steps of a user.

mod bundles;
mod expiry;
mod standalone;
mod zones;
