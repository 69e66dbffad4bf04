//! The numbers of the records of an RDB file that are no keys.

pub(super) const KEY_META: u8 = 243;
pub(super) const SLOT_INFO: u8 = 244;
pub(super) const FUNCTION2: u8 = 245;
pub(super) const MODULE_AUX: u8 = 247;
pub(super) const IDLE: u8 = 248;
pub(super) const FREQ: u8 = 249;
pub(super) const AUX: u8 = 250;
pub(super) const RESIZEDB: u8 = 251;
pub(super) const EXPIRETIME_MS: u8 = 252;
pub(super) const EXPIRETIME: u8 = 253;
pub(super) const SELECTDB: u8 = 254;
pub(super) const EOF: u8 = 255;
