//! Records survive a restart.

mod files;
