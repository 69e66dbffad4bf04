//! `quorate certs`: a private certificate authority, and certificates for the members of its cluster.

use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, bail};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::flags;
use super::table::{Table, TableStyle, WideArgs};
use quorate_core::model::{Millis, NodeId};
use quorate_net::{
    AuthorityError, CertificateAuthority, CertificateFacts, Existing, Identity, IssuedFiles,
    PemFileError, REPLACED_DIR, ReplacedCertificate, Revocations, Role, Subject, load_chain,
    utc_text,
};

/// Create, issue, revoke and show certificates.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CertsArgs {
    #[command(subcommand)]
    command: CertsCommand,
}

#[derive(Debug, Subcommand)]
enum CertsCommand {
    /// Create the private certificate authority of a new cluster (ca.pem, ca.key)
    #[command(after_help = "Examples:\n  quorate certs init --cluster blue\n  \
        quorate certs init --dir /root/blue-ca --cluster blue --days 7300")]
    Init(InitArgs),
    /// Issue a certificate and its key for a node, a client or an admin (NAME.pem, NAME.key)
    #[command(after_help = "Examples:\n  quorate certs issue --node cache-1\n  \
        quorate certs issue --node cache-1 --force --days 90\n  \
        quorate certs issue --node-prefix shop-\n  \
        quorate certs issue --admin ops --out ~/.quorate")]
    Issue(IssueArgs),
    /// Revoke certificates: add them to the authority's revocation list (ca.crl)
    #[command(
        after_help = "Copy ca.crl to every node and set crl_file. Nodes notice a new list by themselves, \
        and disconnect the holders of revoked certificates.\n\nExamples:\n  quorate certs revoke certs/node-2.pem\n  \
        quorate certs revoke --node node-2\n  \
        quorate certs revoke --dir certs   (only renews the date of the list)"
    )]
    Revoke(RevokeArgs),
    /// Show the holders of certificates, when they expire, and which are revoked
    #[command(
        after_help = "Revocations are read from ca.crl in the directory of each certificate.\n\n\
        Examples:\n  quorate certs show\n  \
        quorate certs show --json /etc/quorate/cache-1.pem"
    )]
    Show(ShowArgs),
}

#[derive(Debug, Args)]
struct InitArgs {
    /// Directory to write to; created with mode 0700 if it is missing
    #[arg(long, value_name = "DIR", default_value = DIR)]
    dir: PathBuf,
    /// Name of the cluster; every certificate contains it
    #[arg(long, value_name = "NAME", default_value = "quorate")]
    cluster: String,
    /// Days until the authority expires
    #[arg(long, default_value_t = 3650, value_parser = flags::days)]
    days: u32,
}

#[derive(Debug, Args)]
struct IssueArgs {
    #[command(flatten)]
    holder: SubjectArgs,
    /// Directory of the authority
    #[arg(long, value_name = "DIR", default_value = DIR)]
    dir: PathBuf,
    /// Directory to write to [default: the directory of the authority]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Days until the certificate expires; never later than the authority
    #[arg(long, default_value_t = 365, value_parser = flags::days)]
    days: u32,
    /// Host names and IP addresses to include for other tools; Quorate itself does not use them
    #[arg(long, value_name = "HOST_OR_IP", num_args = 1..)]
    san: Vec<String>,
    /// Replace an existing certificate and key; the old certificate stays valid until it is revoked
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct RevokeArgs {
    /// Certificates to revoke
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Revoke NAME.pem in --dir, whichever role it has; can be repeated
    #[arg(long = "node", visible_aliases = ["node-prefix", "client", "admin"], value_name = "NAME")]
    names: Vec<NodeId>,
    /// Directory of the authority and its revocation list
    #[arg(long, value_name = "DIR", default_value = DIR)]
    dir: PathBuf,
    /// Days until the list should be renewed; nodes keep using it after that
    #[arg(long, default_value_t = 365, value_parser = flags::days)]
    days: u32,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct SubjectArgs {
    /// For a node of the ring
    #[arg(long, value_name = "NAME")]
    node: Option<NodeId>,
    /// For all nodes whose names begin with this, such as the pods of a Deployment (PREFIX.pem, PREFIX.key)
    #[arg(long, value_name = "PREFIX")]
    node_prefix: Option<NodeId>,
    /// For a native client, which reads and writes keys
    #[arg(long, value_name = "NAME")]
    client: Option<NodeId>,
    /// For an administrator of the cluster
    #[arg(long, value_name = "NAME")]
    admin: Option<NodeId>,
}

#[derive(Debug, Args)]
struct ShowArgs {
    /// Certificates to show [default: all *.pem in --dir]
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Directory to search for certificates
    #[arg(long, value_name = "DIR", default_value = DIR)]
    dir: PathBuf,
    /// Print one JSON document, with complete fingerprints
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    wide: WideArgs,
}

/// Runs the subcommand.
///
/// # Errors
/// One line that says what failed and what to do about it.
pub fn run(args: &CertsArgs, now: Millis, out: &mut dyn Write) -> anyhow::Result<()> {
    match &args.command {
        CertsCommand::Init(args) => init(args, now, out),
        CertsCommand::Issue(args) => issue(args, now, out),
        CertsCommand::Revoke(args) => revoke(args, now, out),
        CertsCommand::Show(args) => show(args, now, out),
    }
}

fn revoke(args: &RevokeArgs, now: Millis, out: &mut dyn Write) -> anyhow::Result<()> {
    let authority = load(&args.dir)?;
    let mut certificates = Vec::new();
    let named = args
        .names
        .iter()
        .map(|name| args.dir.join(format!("{name}.pem")));
    for file in args.files.iter().cloned().chain(named) {
        // The first is that of the holder; the others are intermediate certificates.
        let chain = load_chain(&file)?;
        let first = chain.first().context("the file contains no certificate")?;
        certificates.push((file, first.clone()));
    }
    let ders: Vec<&[u8]> = certificates.iter().map(|(_, der)| der.as_ref()).collect();
    let path = authority.revoke(&ders, &args.dir, args.days, now)?;
    let mut names = Vec::new();
    for (file, der) in &certificates {
        let facts = CertificateFacts::from_der(der)?;
        writeln!(out, "Revoked {} ({})", described(&facts), file.display())?;
        names.extend(subject_name(&facts).cloned());
    }
    writeln!(
        out,
        "{}  copy it to every node (crl_file), so that nodes refuse these certificates",
        path.display()
    )?;
    let replaced = authority
        .valid_replaced(&args.dir, now)
        .context("the list is written, but the replaced certificates cannot be checked")?;
    for ReplacedCertificate { path, facts } in &replaced {
        if subject_name(facts).is_some_and(|name| names.contains(name)) {
            writeln!(
                out,
                "WARNING: a replaced certificate of that name is still valid: {}\n  {}",
                described(facts),
                revoke_command(&args.dir, path)
            )?;
        }
    }
    Ok(())
}

/// The holder of a certificate, and what distinguishes it from others of the same holder.
fn described(facts: &CertificateFacts) -> String {
    let who = match &facts.holder {
        Subject::Member(identity) => identity.to_string(),
        Subject::Authority { .. } => "an authority".to_owned(),
    };
    let fingerprint: String = facts.fingerprint.chars().take(FINGERPRINT_CHARS).collect();
    let from = utc_text(facts.not_before);
    format!("{who}, valid from {from}, fingerprint {fingerprint}")
}

fn subject_name(facts: &CertificateFacts) -> Option<&NodeId> {
    match &facts.holder {
        Subject::Member(identity) => Some(identity.name()),
        Subject::Authority { .. } => None,
    }
}

fn revoke_command(dir: &Path, file: &Path) -> String {
    let dir = dir.display();
    let file = file.display();
    format!("quorate certs revoke --dir {dir} {file}")
}

fn init(args: &InitArgs, now: Millis, out: &mut dyn Write) -> anyhow::Result<()> {
    let authority = CertificateAuthority::create(&args.cluster, args.days, now)?;
    let files = authority.save(&args.dir).map_err(|error| match error {
        AuthorityError::File(PemFileError::Exists { .. }) => {
            anyhow!("{error}: use it, or create the new authority in another --dir")
        }
        error => error.into(),
    })?;
    let dir = args.dir.display();
    writeln!(
        out,
        "Created the authority of cluster `{}`, valid until {}:\n  \
         {}  copy it to every member\n  \
         {}  keep it secret: anyone who has it can join the cluster\n\
         Next: quorate certs issue --node NAME --dir {dir}",
        authority.cluster(),
        utc_text(authority.not_after()),
        files.cert.display(),
        files.key.display(),
    )?;
    Ok(())
}

fn issue(args: &IssueArgs, now: Millis, out: &mut dyn Write) -> anyhow::Result<()> {
    let authority = load(&args.dir)?;
    let identity = args.holder.identity(authority.cluster())?;
    let issued = authority.issue(&identity, &args.san, args.days, now)?;
    let target = args.out.as_ref().unwrap_or(&args.dir);
    let (existing, replaced) = match args.force {
        true => (Existing::Replace, issued.keep_replaced(target, &args.dir)?),
        false => (Existing::Keep, None),
    };
    let saved = issued.save(target, existing).map_err(|error| match error {
        AuthorityError::File(PemFileError::Exists { .. }) => {
            anyhow!("{error}: add --force to replace it")
        }
        error => error.into(),
    })?;
    let IssuedFiles { cert, key } = saved;
    writeln!(
        out,
        "Issued {identity}, valid until {}:\n  {}\n  {}",
        utc_text(issued.not_after),
        cert.display(),
        key.display(),
    )?;
    if let Some(ReplacedCertificate { path, facts }) = replaced {
        writeln!(
            out,
            "The old certificate is kept, without its key. It stays valid until it is revoked or expires ({}).\n\
             If its key was stolen or lost, revoke it:\n  {}",
            utc_text(facts.not_after),
            revoke_command(&args.dir, &path)
        )?;
    }
    Ok(())
}

fn load(dir: &Path) -> anyhow::Result<CertificateAuthority> {
    let missing = |path: &PathBuf| fs::symlink_metadata(path).is_err();
    CertificateAuthority::load(dir).map_err(|error| match error {
        AuthorityError::File(PemFileError::Io { ref path, .. }) if missing(path) => anyhow!(
            "{error}: create an authority with `quorate certs init --dir {}`",
            dir.display()
        ),
        error => error.into(),
    })
}

impl SubjectArgs {
    fn identity(&self, cluster: &str) -> anyhow::Result<Identity> {
        if let Some(prefix) = &self.node_prefix {
            return Ok(Identity::of_prefix(cluster, prefix.clone())?);
        }
        let named = [
            (Role::Node, &self.node),
            (Role::Client, &self.client),
            (Role::Admin, &self.admin),
        ];
        let named = named
            .into_iter()
            .find_map(|(role, name)| name.clone().map(|name| (role, name)));
        // The command line requires exactly one; this is for other callers.
        let (role, name) =
            named.context("the holder is missing: use --node, --client or --admin")?;
        Ok(Identity::new(cluster, role, name)?)
    }
}

fn show(args: &ShowArgs, now: Millis, out: &mut dyn Write) -> anyhow::Result<()> {
    let files = if args.files.is_empty() {
        pem_files(&args.dir)?
    } else {
        args.files.clone()
    };
    let mut shown = Shown::default();
    let mut unreadable = Vec::new();
    for file in &files {
        // A revocation list that cannot be read does not keep certificates from being shown.
        let revocations = revocations_beside(file).unwrap_or_else(|error| {
            unreadable.push(error.to_string());
            None
        });
        match read(file, revocations.as_ref(), now) {
            Ok(lines) => shown.certificates.extend(lines),
            Err(error) => unreadable.push(error.to_string()),
        }
    }
    if args.json {
        serde_json::to_writer_pretty(&mut *out, &shown)?;
        writeln!(out)?;
    } else if !shown.certificates.is_empty() {
        write_table(&shown.certificates, args.wide.style(), out)?;
    }
    // After the certificates that were read: one bad file must not hide the others.
    if unreadable.is_empty() {
        Ok(())
    } else {
        // A broken list is the same for all files beside it.
        unreadable.dedup();
        Err(anyhow!(unreadable.join("; ")))
    }
}

/// The revocation list in the same directory, or above that of replaced certificates; `None`: there is no list.
fn revocations_beside(file: &Path) -> Result<Option<Revocations>, PemFileError> {
    let dir = file.parent().unwrap_or_else(|| Path::new(""));
    let above = dir.parent().filter(|_| dir.ends_with(REPLACED_DIR));
    let dir = above.unwrap_or(dir);
    let list = dir.join("ca.crl");
    if !list.exists() {
        return Ok(None);
    }
    let authorities = load_chain(&dir.join("ca.pem"))?;
    Revocations::read(&list, &authorities).map(Some)
}

/// All certificates of a file.
fn read(
    file: &Path,
    revocations: Option<&Revocations>,
    now: Millis,
) -> Result<Vec<Line>, PemFileError> {
    let facts = CertificateFacts::read_file(file)?;
    let certificates = load_chain(file)?;
    let issuers = |der| {
        if der == &certificates[0] {
            &certificates[1..]
        } else {
            &[]
        }
    };
    let lines = facts
        .into_iter()
        .zip(&certificates)
        .map(|(facts, der)| Line {
            revoked: revocations.map(|revocations| revocations.covers_chain(der, issuers(der))),
            ..Line::new(file, facts, now)
        });
    Ok(lines.collect())
}

fn pem_files(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let cannot_read = |error| anyhow!("cannot read the directory {}: {error}", dir.display());
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(cannot_read)? {
        let path = entry.map_err(cannot_read)?.path();
        if path.extension() == Some(OsStr::new("pem")) {
            files.push(path);
        }
    }
    if files.is_empty() {
        bail!(
            "no certificates in {}: name files, or create an authority with `quorate certs init`",
            dir.display()
        );
    }
    files.sort();
    Ok(files)
}

/// The document of `certs show --json`.
#[derive(Debug, Default, Serialize)]
struct Shown {
    certificates: Vec<Line>,
}

#[derive(Debug, Serialize)]
struct Line {
    file: String,
    /// `ca` or the role of a member.
    role: &'static str,
    name: Option<String>,
    cluster: Option<String>,
    not_before: String,
    not_after: String,
    days_left: i64,
    /// Whether the authority has revoked the certificate; `null`: there is no revocation list.
    revoked: Option<bool>,
    issuer: String,
    fingerprint: String,
    #[serde(skip)]
    validity: Validity,
}

#[derive(Debug, Clone, Copy)]
enum Validity {
    Later,
    Now,
    Over,
}

impl Line {
    fn new(file: &Path, facts: CertificateFacts, now: Millis) -> Self {
        let days_left = facts.days_left(now);
        let validity = if now < facts.not_before {
            Validity::Later
        } else if now > facts.not_after {
            Validity::Over
        } else {
            Validity::Now
        };
        let (role, name, cluster) = match facts.holder {
            Subject::Authority { cluster } => ("ca", None, cluster),
            Subject::Member(member) => (
                member.role().as_str(),
                Some(member.pattern()),
                Some(member.cluster().to_owned()),
            ),
        };
        Self {
            file: file.display().to_string(),
            role,
            name,
            cluster,
            not_before: utc_text(facts.not_before),
            not_after: utc_text(facts.not_after),
            days_left,
            revoked: None,
            issuer: facts.issuer,
            fingerprint: facts.fingerprint,
            validity,
        }
    }

    fn cells(&self) -> [String; COLUMNS] {
        let or_dash = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
        [
            self.file.clone(),
            self.role.to_owned(),
            or_dash(&self.name),
            match self.validity {
                _ if self.revoked == Some(true) => "revoked".to_owned(),
                Validity::Later => "not yet valid".to_owned(),
                Validity::Now => self.days_left.to_string(),
                Validity::Over => "expired".to_owned(),
            },
            self.not_after.clone(),
            or_dash(&self.cluster),
            self.issuer.clone(),
            // Enough to distinguish two by eye; the JSON has all of it.
            self.fingerprint.chars().take(FINGERPRINT_CHARS).collect(),
        ]
    }
}

fn write_table(lines: &[Line], style: TableStyle, out: &mut dyn Write) -> std::io::Result<()> {
    let mut table = Table::new(&HEADER).with_text("FILE");
    for line in lines {
        let is_valid = matches!(line.validity, Validity::Now) && line.revoked != Some(true);
        table.push(line.cells().into(), !is_valid);
    }
    table.print(style, out)
}

const DIR: &str = "certs";

const COLUMNS: usize = 8;
const HEADER: [&str; COLUMNS] = [
    "FILE",
    "ROLE",
    "NAME",
    "DAYS LEFT",
    "VALID UNTIL",
    "CLUSTER",
    "ISSUER",
    "FINGERPRINT",
];

/// Eight bytes: `AB:CD:...` without the last colon.
const FINGERPRINT_CHARS: usize = 8 * 3 - 1;

const EXAMPLES: &str = "\
Examples:
  quorate certs init --cluster blue          create an authority in ./certs
  quorate certs issue --node node-0          certs/node-0.pem and certs/node-0.key
  quorate certs issue --node node-0 --force  replace it, before it expires
  quorate certs issue --client app --out .   a certificate for an application
  quorate certs revoke certs/node-0.pem      revoke it (ca.crl)
  quorate certs show                         all certificates in ./certs
  quorate certs show --json node-0.pem       one certificate, for a script";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use clap::Parser;

    use super::*;

    const NOW: Millis = Millis(1_795_213_565_000); // 2026-11-20T22:26:05Z
    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    #[derive(Debug, Parser)]
    struct Program {
        #[command(flatten)]
        certs: CertsArgs,
    }

    /// `certs WORDS` with `DIR` standing for a directory: what it printed.
    fn certs_at(words: &str, dir: &Path, now: Millis) -> anyhow::Result<String> {
        let words = words.replace("DIR", dir.to_str().unwrap());
        let args = ["certs"].into_iter().chain(words.split_whitespace());
        let args = Program::try_parse_from(args)?.certs;
        let mut out = Vec::new();
        run(&args, now, &mut out)?;
        Ok(String::from_utf8(out)?)
    }

    fn certs(words: &str, dir: &Path) -> anyhow::Result<String> {
        certs_at(words, dir, NOW)
    }

    fn cluster_blue() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        certs("init --dir DIR --cluster blue", dir.path()).unwrap();
        dir
    }

    #[test]
    fn an_authority_is_made_once() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("certs");
        let text = certs("init --dir DIR --cluster blue", &inner).unwrap();
        assert!(text.contains("cluster `blue`"), "{text}");
        assert!(text.contains("2036-11-17T22:26:05Z"), "{text}");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(mode(&inner), 0o700);
        assert_eq!(mode(&inner.join("ca.key")), 0o600);

        let before = fs::read(inner.join("ca.key")).unwrap();
        let error = certs("init --dir DIR --cluster blue", &inner).unwrap_err();
        assert!(error.to_string().contains("ca.pem exists"), "{error}");
        assert_eq!(fs::read(inner.join("ca.key")).unwrap(), before);
    }

    #[test]
    fn a_certificate_is_replaced_only_by_force() {
        let dir = cluster_blue();
        let path = dir.path();
        let text = certs("issue --node a --dir DIR --san ::1 cache.example", path).unwrap();
        assert!(text.contains("quorate://blue/node/a"), "{text}");
        let error = certs("issue --node a --dir DIR", path).unwrap_err();
        assert!(error.to_string().contains("--force"), "{error}");
        let before = fs::read(path.join("a.pem")).unwrap();
        certs("issue --node a --dir DIR --force", path).unwrap();
        assert_ne!(fs::read(path.join("a.pem")).unwrap(), before);
        let mode = fs::metadata(path.join("a.key"))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o7777, 0o600);
    }

    /// Regression test: a stolen certificate could not be revoked once it was replaced.
    #[test]
    fn a_replaced_certificate_is_kept_and_named_until_it_is_revoked() {
        let dir = cluster_blue();
        let path = dir.path();
        let renew = || certs("issue --node a --dir DIR --out DIR/a --force", path).unwrap();
        assert!(!renew().contains("old certificate"));
        let read = |file: &str| fs::read_to_string(path.join(file)).unwrap();
        let stolen = read("a/a.pem");
        fs::write(path.join("a/a.pem"), read("a/a.key") + &stolen).unwrap();
        let text = renew();
        assert!(text.contains("stays valid until it is revoked"), "{text}");
        let command = text.split_once("quorate certs ").unwrap().1.trim();
        let copy = command.rsplit_once(' ').unwrap().1;
        assert_eq!(fs::read_to_string(copy).unwrap(), stolen, "without the key");
        renew();

        let revoke = |now| certs_at("revoke --dir DIR DIR/a/a.pem", path, now).unwrap();
        let text = revoke(NOW);
        let revoked =
            "Revoked quorate://blue/node/a, valid from 2026-11-20T22:21:05Z, fingerprint ";
        assert!(text.starts_with(revoked), "{text}");
        assert_eq!(text.matches("WARNING").count(), 2, "{text}");
        assert!(text.contains(command), "{text}");
        let text = certs(command, path).unwrap();
        assert_eq!(text.matches("WARNING").count(), 1, "{text}");
        assert!(!text.contains(command), "{text}");
        let shown = certs(&format!("show --json {copy}"), path).unwrap();
        assert!(shown.contains("\"revoked\": true"), "{shown}");

        // Those of other names, and those that have expired, are not named.
        certs("issue --node b --dir DIR", path).unwrap();
        let text = certs("revoke --dir DIR DIR/b.pem", path).unwrap();
        assert!(!text.contains("WARNING"), "{text}");
        assert!(!revoke(Millis(NOW.0 + 366 * DAY_MS)).contains("WARNING"));
    }

    #[test]
    fn certificates_can_be_written_elsewhere() {
        let dir = cluster_blue();
        certs("issue --client app --dir DIR --out DIR/app", dir.path()).unwrap();
        assert!(dir.path().join("app/app.pem").exists());
        assert!(!dir.path().join("app.pem").exists());
    }

    #[test]
    fn the_authority_is_safe_from_its_members() {
        let dir = cluster_blue();
        let before = fs::read(dir.path().join("ca.key")).unwrap();
        let error = certs("issue --node ca --dir DIR --force", dir.path()).unwrap_err();
        assert!(error.to_string().contains("reserved"), "{error}");
        assert_eq!(fs::read(dir.path().join("ca.key")).unwrap(), before);
    }

    #[test]
    fn a_missing_authority_is_reported_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let error = certs("issue --node a --dir DIR", dir.path()).unwrap_err();
        assert!(
            error.to_string().contains("quorate certs init --dir"),
            "{error}"
        );
        let error = certs("show --dir DIR", dir.path()).unwrap_err();
        assert!(error.to_string().contains("no certificates"), "{error}");
    }

    #[test]
    fn wrong_usage_is_an_error() {
        let dir = cluster_blue();
        for words in [
            "issue --dir DIR",
            "issue --node a --client b --dir DIR",
            "issue --node a/b --dir DIR",
            "issue --node a --days 0 --dir DIR",
            "init --days 36501 --dir DIR",
            "",
        ] {
            let error = certs(words, dir.path()).unwrap_err();
            assert!(error.downcast_ref::<clap::Error>().is_some(), "{words}");
        }
        assert!(certs("issue --node a --san x/y --dir DIR", dir.path()).is_err());
        assert!(certs("init --cluster a/b --dir DIR/new", dir.path()).is_err());
        assert!(!dir.path().join("new").exists());
    }

    #[test]
    fn a_table_of_all_that_is_there() {
        let dir = cluster_blue();
        certs("issue --node node-0 --dir DIR", dir.path()).unwrap();
        certs("issue --admin ops --dir DIR --days 1", dir.path()).unwrap();
        let later = Millis(NOW.0 + 10 * DAY_MS);
        let table = certs_at("show --dir DIR", dir.path(), later).unwrap();
        let lines: Vec<Vec<&str>> = table
            .lines()
            .map(|line| {
                line.split("  ")
                    .map(str::trim)
                    .filter(|cell| !cell.is_empty())
                    .collect()
            })
            .collect();
        assert_eq!(lines[0], HEADER);
        assert_eq!(lines.len(), 4);
        // Sorted by file: ca, node-0, ops.
        assert_eq!(lines[1][1..3], ["ca", "-"]);
        assert_eq!(lines[1][5], "blue");
        assert_eq!(
            lines[2][1..6],
            ["node", "node-0", "355", "2027-11-20T22:26:05Z", "blue"]
        );
        assert_eq!(lines[2][6], "O=Quorate CA, CN=blue");
        assert_eq!(lines[2][7].len(), FINGERPRINT_CHARS);
        assert_eq!(lines[3][1..3], ["admin", "ops"]);
        assert_eq!(lines[3][3], "expired");
    }

    #[test]
    fn revoked_certificates_are_shown() {
        let dir = cluster_blue();
        for name in ["a", "b"] {
            certs(&format!("issue --node {name} --dir DIR"), dir.path()).unwrap();
        }
        let error = certs("revoke --dir DIR --node b --client c", dir.path()).unwrap_err();
        assert!(error.to_string().contains("c.pem"), "{error}");
        certs("revoke --dir DIR --node a", dir.path()).unwrap();
        let table = certs("show --dir DIR", dir.path()).unwrap();
        let is_revoked: Vec<_> = table.lines().map(|line| line.contains("revoked")).collect();
        // The header, a, b, ca.
        assert_eq!(is_revoked, [false, true, false, false], "{table}");
        let text = certs("show --json DIR/a.pem DIR/b.pem", dir.path()).unwrap();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(json["certificates"][0]["revoked"], true);
        assert_eq!(json["certificates"][1]["revoked"], false);
        // A list that cannot be checked hides no certificate.
        fs::remove_file(dir.path().join("ca.pem")).unwrap();
        let args = ShowArgs {
            dir: dir.path().to_owned(),
            files: Vec::new(),
            json: false,
            wide: WideArgs::default(),
        };
        let mut out = Vec::new();
        assert!(show(&args, Millis(0), &mut out).is_err());
        assert_eq!(String::from_utf8(out).unwrap().lines().count(), 3);
    }

    #[test]
    fn the_json_is_a_contract() {
        let dir = cluster_blue();
        certs("issue --client app --dir DIR", dir.path()).unwrap();
        let text = certs("show --json DIR/app.pem DIR/ca.pem", dir.path()).unwrap();
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        let app = &json["certificates"][0];
        assert_eq!(app["role"], "client");
        assert_eq!(app["name"], "app");
        assert_eq!(app["cluster"], "blue");
        assert_eq!(app["not_before"], "2026-11-20T22:21:05Z");
        assert_eq!(app["not_after"], "2027-11-20T22:26:05Z");
        assert_eq!(app["days_left"], 365);
        assert_eq!(app["issuer"], "O=Quorate CA, CN=blue");
        // 32 bytes in hex with colons between.
        assert_eq!(app["fingerprint"].as_str().unwrap().len(), 95);
        let ca = &json["certificates"][1];
        assert_eq!(ca["role"], "ca");
        assert_eq!(ca["name"], serde_json::Value::Null);
        assert_eq!(ca["cluster"], "blue");
        assert!(!text.contains("PRIVATE"));
    }

    #[test]
    fn a_file_that_is_no_certificate_does_not_hide_the_others() {
        let dir = cluster_blue();
        fs::write(dir.path().join("aa.pem"), "not PEM").unwrap();
        let words = format!("show --dir {}", dir.path().display());
        let args = Program::try_parse_from(["certs"].into_iter().chain(words.split(' ')));
        let mut out = Vec::new();
        let error = run(&args.unwrap().certs, NOW, &mut out).unwrap_err();
        assert!(error.to_string().contains("aa.pem"), "{error}");
        assert!(String::from_utf8(out).unwrap().contains("blue"));
    }
}
