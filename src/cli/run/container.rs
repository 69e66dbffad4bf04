//! The variable with which the image asks for `--container`, whatever arguments it is given.

use quorate_config::{ConfigErrors, Fault, Place, Problem, Sources};
use quorate_core::text::{excerpt, parse_bool, unquoted};

/// Whether the environment asks for `--container`. `sources` are the environment and `--set`.
///
/// It does not for a node that gets its certificate from these: that needs no file, whatever is mounted at `/etc/quorate`.
pub(super) fn is_implied(sources: &Sources) -> Result<bool, ConfigErrors> {
    let given = sources.env.iter().find(|(name, _)| name == VARIABLE);
    let text = given.map_or_default(|(_, value)| value.trim());
    let text = unquoted(text).unwrap_or(text);
    if text.is_empty() || sources.given("cert_file").is_some() {
        return Ok(false);
    }
    parse_bool(text).ok_or_else(|| {
        ConfigErrors(vec![Problem {
            place: Place::Environment,
            fault: Fault::WrongType {
                given: format!("{VARIABLE}={}", excerpt(text)),
                form: "true or false",
                write: format!("{VARIABLE}=true"),
            },
        }])
    })
}

const VARIABLE: &str = "QUORATE_CONTAINER";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_its_certificate_in_the_settings_ignores_the_variable() {
        let implied = |value: &str, set: &str| {
            is_implied(&Sources {
                file: None,
                env: vec![(VARIABLE.to_owned(), value.to_owned())],
                set: vec![set.to_owned()],
            })
        };
        assert_eq!(implied("true", "max_memory=1GiB"), Ok(true));
        assert_eq!(implied("\"1\"", "seeds=a"), Ok(true));
        assert_eq!(implied("true", "cert_file=node.pem"), Ok(false));
        assert_eq!(implied("false", "log=warn"), Ok(false));
        assert_eq!(implied("", "log=warn"), Ok(false));
        assert!(implied("docker", "log=warn").is_err());
    }
}
