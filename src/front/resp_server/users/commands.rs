//! Replies to `ACL` and its subcommands.

use bytes::Bytes;
use ring::rand::{SecureRandom, SystemRandom};

use crate::resp_server::executor::Executor;
use quorate_command::{
    ACL_CATEGORIES, AclQuery, CommandError, CommandKind, Reply, Typed, User, Users, commands_in,
};
use quorate_core::resp::Args;
use quorate_core::text::excerpt;

impl Executor<'_> {
    pub(crate) fn answer_acl(&self, query: AclQuery<'_>) -> Reply {
        let users = &self.config.users;
        let denials = &self.shared.denials;
        match query {
            AclQuery::WhoAmI => self.session.client().user().map(Bytes::from).into(),
            AclQuery::Users => Reply::Array(texts(users.iter().map(|user| user.rights.user()))),
            AclQuery::List => Reply::Array(texts(users.iter().map(User::line))),
            AclQuery::GetUser(name) => users.get(name).map_or(Reply::Nil, described),
            AclQuery::Categories(None) => Reply::Array(texts(ACL_CATEGORIES)),
            AclQuery::Categories(Some(name)) => match ACL_CATEGORIES
                .iter()
                .find(|known| name.eq_ignore_ascii_case(known.as_bytes()))
            {
                Some(category) => Reply::Array(texts(commands_in(category))),
                None => Reply::Error(format!("ERR Unknown category '{}'", shown(name))),
            },
            AclQuery::Log(count) => denials.newest(count, self.shared.env.clock.civil()),
            AclQuery::LogReset => {
                denials.clear();
                Reply::Ok
            }
            AclQuery::DryRun(name, request) => {
                dry_run(users, name, request).unwrap_or_else(Reply::Error)
            }
            AclQuery::GeneratePassword(bits) => new_password(bits),
        }
    }
}

fn described(user: &User) -> Reply {
    let mut selectors = user.rights.parts().map(|parts| {
        Vec::from_iter(
            ["commands", "keys", "channels"]
                .map(str::to_owned)
                .into_iter()
                .zip(texts(parts)),
        )
    });
    let mut fields = vec![
        (
            "flags".to_owned(),
            Reply::Typed(Typed::Set(texts(user.flags()))),
        ),
        (
            "passwords".to_owned(),
            Reply::Array(texts(user.hashes.iter().flatten())),
        ),
    ];
    fields.extend(selectors.next().unwrap_or_default());
    fields.push((
        "selectors".to_owned(),
        Reply::Array(selectors.map(Reply::Named).collect()),
    ));
    Reply::Named(fields)
}

fn dry_run(users: &Users, name: &[u8], request: Args<'_>) -> Result<Reply, String> {
    let user = users
        .get(name)
        .ok_or_else(|| format!("ERR User '{}' not found", shown(name)))?;
    let kind = CommandKind::of(request.word(0))
        .ok_or_else(|| format!("ERR Command '{}' not found", shown(request.word(0))))?;
    if !kind.takes(request.len()) {
        return Err(CommandError::Arity(kind.name().to_owned()).to_string());
    }
    Ok(match user.rights.check(kind, request) {
        Ok(()) => Reply::Ok,
        Err(denial) => Reply::Bulk(format!("{denial:#}").into()),
    })
}

fn new_password(bits: i64) -> Reply {
    let Ok(bits @ 1..=4_096) = usize::try_from(bits) else {
        return Reply::error(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
        );
    };
    let mut random = vec![0; bits.div_ceil(4)];
    // Not from `env`, whose numbers need not be secret.
    match SystemRandom::new().fill(&mut random) {
        Ok(()) => Reply::Bulk(
            random
                .iter()
                .map(|byte| b"0123456789abcdef"[usize::from(byte % 16)])
                .collect(),
        ),
        Err(_) => Reply::error("ERR no randomness from the operating system"),
    }
}

fn texts(texts: impl IntoIterator<Item: AsRef<str>>) -> Vec<Reply> {
    texts
        .into_iter()
        .map(|text| Reply::bulk(text.as_ref().as_bytes()))
        .collect()
}

fn shown(name: &[u8]) -> String {
    excerpt(&String::from_utf8_lossy(name))
}
