//! Chains from other authorities than `quorate certs`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, SanType,
};

use super::{CredentialFiles, Credentials, TlsError, pem_files};
use quorate_core::model::Millis;

/// All times are hours since 1970.
const NOW: u64 = 500_000;
const YEAR: [u64; 2] = [NOW - 1, NOW + 8_760];

const fn at(hour: u64) -> Millis {
    Millis(hour * 3_600_000)
}

struct Issued {
    serial: u64,
    /// With its intermediates.
    pem: String,
    is_root: bool,
    issuer: Issuer<'static, KeyPair>,
}

/// Serial numbers below 10 are those of authorities.
fn issue(serial: u64, period: [u64; 2], by: Option<&Issued>) -> Issued {
    let mut params = CertificateParams::default();
    let key = KeyPair::generate().unwrap();
    [params.not_before, params.not_after] =
        period.map(|hour| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_hours(hour));
    params.serial_number = Some(serial.into());
    params
        .distinguished_name
        .push(DnType::CommonName, serial.to_string());
    if serial < 10 {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    } else {
        params.subject_alt_names = vec![SanType::URI(
            format!("quorate://blue/node/n{serial}").try_into().unwrap(),
        )];
    }
    let pem = match by {
        None => params.self_signed(&key).unwrap().pem(),
        Some(by) => {
            params.signed_by(&key, &by.issuer).unwrap().pem()
                + if by.is_root { "" } else { &by.pem }
        }
    };
    Issued {
        serial,
        pem,
        is_root: by.is_none(),
        issuer: Issuer::new(params, key),
    }
}

fn revoke(revoked: &Issued, by: &Issued) -> String {
    let time = rcgen::date_time_ymd(2020, 1, 1);
    let list = CertificateRevocationListParams {
        this_update: time,
        next_update: time + Duration::from_hours(1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![RevokedCertParams {
            serial_number: revoked.serial.into(),
            revocation_time: time,
            reason_code: None,
            invalidity_date: None,
        }],
        key_identifier_method: KeyIdMethod::Sha256,
    };
    list.signed_by(&by.issuer).unwrap().pem().unwrap()
}

fn load(node: &Issued, roots: &[&Issued], list: Option<String>) -> Result<Credentials, TlsError> {
    let dir = tempfile::tempdir().unwrap();
    let roots = roots.iter().map(|root| root.pem.as_str()).collect();
    let files = [
        ("ca.pem", roots),
        ("n.pem", node.pem.clone()),
        ("n.key", node.issuer.key().serialize_pem()),
    ];
    let mode = if rustix::process::geteuid().is_root() {
        0o440
    } else {
        0o400
    };
    for (name, text) in files.into_iter().chain(list.map(|list| ("ca.crl", list))) {
        fs::write(dir.path().join(name), text).unwrap();
        fs::set_permissions(dir.path().join(name), fs::Permissions::from_mode(mode)).unwrap();
    }
    Credentials::load(&CredentialFiles::in_dir(dir.path(), "n"), at(NOW))
}

fn trusts(own: &Credentials, peer: &Issued, hour: u64) -> bool {
    own.still_trusts(
        &pem_files::certificates(peer.pem.as_bytes(), Path::new("")).unwrap(),
        at(hour),
    )
    .is_ok()
}

#[test]
fn any_authority_of_a_chain_can_revoke() {
    let root = issue(1, YEAR, None);
    let [ours, theirs] = [2, 3].map(|serial| issue(serial, YEAR, Some(&root)));
    let [own, near, far] =
        [(10, &ours), (11, &ours), (12, &theirs)].map(|(serial, by)| issue(serial, YEAR, Some(by)));
    let impostor = issue(3, YEAR, None);
    for (list, trusted) in [
        (revoke(&near, &ours), [false, true]),
        (revoke(&far, &theirs), [true, false]),
        (revoke(&theirs, &root), [true, false]),
        (revoke(&far, &impostor), [true, true]),
    ] {
        let own = load(&own, &[&root], Some(list)).unwrap();
        assert_eq!([&near, &far].map(|peer| trusts(&own, peer, NOW)), trusted);
    }
}

#[test]
fn a_spare_root_counts_only_while_it_is_valid() {
    let [old, root, next] = [(1, [NOW - 9, NOW - 1]), (2, YEAR), (3, [NOW + 1, NOW + 9])]
        .map(|(serial, period)| issue(serial, period, None));
    let roots = [&old, &root, &next];
    let [of_old, node, of_next] = roots.map(|by| issue(10, YEAR, Some(by)));
    let own = load(&node, &roots, None).unwrap();
    assert_eq!(
        (
            own.skipped_authorities(at(NOW)),
            own.authority_end(at(NOW)).until
        ),
        (2, at(YEAR[1]))
    );
    assert!(!trusts(&own, &of_old, NOW));
    assert_eq!(
        [0, 2, 10].map(|hours| trusts(&own, &of_next, NOW + hours)),
        [false, true, false]
    );
    std::assert_matches!(load(&of_old, &roots, None), Err(TlsError::Expired { .. }));
    std::assert_matches!(
        load(&of_next, &roots, None),
        Err(TlsError::NotYetValid { .. })
    );
}

#[test]
fn renewal_is_due_by_the_lifetime_and_by_the_whole_chain() {
    let root = issue(1, YEAR, None);
    let end = |period, by| {
        load(&issue(10, period, Some(by)), &[&root], None)
            .unwrap()
            .end()
    };
    assert_eq!(end([NOW, NOW + 25], &root).due, at(NOW + 20));
    assert_eq!(end(YEAR, &root).due, at(YEAR[1] - 30 * 24));
    let ending = issue(2, [NOW, NOW + 2], Some(&root));
    assert_eq!(end(YEAR, &ending).until, at(NOW + 2));
    assert!(end(YEAR, &ending).due < at(NOW));
}
