//! What applications see.

mod following;
mod merging;
mod notifications;
mod saved_files;
mod sort;
mod transactions;
mod transfer;
