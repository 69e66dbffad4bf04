//! Names that only Redis, Valkey or their modules know. Nobody can run these here, so a file may say anything about them.
//! Other names stay errors: a misspelt `-flushall` must not pass.

use crate::table::refused::refused;

pub(super) fn is_command(name: &str) -> bool {
    let is_of_module = name
        .split_once('.')
        .is_some_and(|(module, rest)| !module.is_empty() && !rest.is_empty());
    is_of_module || refused(name.as_bytes()).is_some() || is_among(COMMANDS, name)
}

/// Whether Redis, Valkey or a module that comes with them may have a command of this name, in lower case.
#[must_use]
pub fn is_foreign_command(name: &str) -> bool {
    let module = name.split_once('.').map(|(module, _)| module);
    is_command(name) && module.is_none_or(|module| is_among(MODULES, module))
}

/// `name` is written as in a rule: `script|show`.
pub(super) fn is_subcommand(name: &str) -> bool {
    is_among(SUBCOMMANDS, name)
}

pub(super) fn is_category(name: &str) -> bool {
    is_among(CATEGORIES, name)
}

fn is_among(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

const MODULES: &str = "bf cf cms ft json tdigest topk ts";
const COMMANDS: &str = "clusterscan commandlog digest hotkeys lolwut pfdebug pfselftest sflush trimslots vadd vcard \
    vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xackdel xcfgset xdelex";
const SUBCOMMANDS: &str = "client|import-source cluster|cancelslotmigrations cluster|flushslot cluster|getslotmigrations \
    cluster|migrateslots cluster|migration cluster|slot-stats cluster|syncslots script|show sentinel|config sentinel|debug \
    sentinel|flushconfig sentinel|help sentinel|info-cache sentinel|is-master-down-by-addr sentinel|is-primary-down-by-addr \
    sentinel|monitor sentinel|pending-scripts sentinel|remove sentinel|reset sentinel|set sentinel|simulate-failure";
const CATEGORIES: &str = "bloom cms cuckoo json search tdigest timeseries topk vectorset";
