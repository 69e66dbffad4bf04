//! The `quorate` program.

use std::process::ExitCode;

use quorate::env::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    quorate::cli::main()
}
