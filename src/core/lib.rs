//! The types and formats that all other crates of Quorate share. Everything here is pure: it uses no runtime, clock,
//! randomness or log.
//!
//! `model` and `msgpack` come first. The other modules use only these two, and not each other.

pub mod digest;
pub mod model;
pub mod msgpack;
pub mod resp;
pub mod ring;
pub mod text;
pub mod wire;
