//! Properties of the readers. `config/tests/spellings.rs` has the table of spellings.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use super::*;

#[test]
fn sizes_are_shown_in_the_largest_unit_that_fits() {
    let shown = [0, 1_023, 1_024, 3 << 19, 1 << 50].map(format_size);
    assert_eq!(shown, ["0 B", "1023 B", "1.0 KiB", "1.5 MiB", "1024.0 TiB"]);
}

#[test]
fn only_a_capital_b_depends_on_the_place() {
    for (text, standard, redis) in [
        ("4GB", 4_000_000_000, 4 << 30),
        ("4gb", 4 << 30, 4 << 30),
        ("4g", 4_000_000_000, 4_000_000_000),
    ] {
        assert_eq!(
            parse_size(text, SizeUnits::Standard),
            Ok(ByteSize(standard))
        );
        assert_eq!(parse_size(text, SizeUnits::Redis), Ok(ByteSize(redis)));
    }
}

#[test]
fn other_formats_are_named() {
    for (content, name) in [
        (&b"\xff\xfea\0"[..], "UTF-16"),
        (b"a\0b\0", "UTF-16"),
        (b"\x1f\x8b\x08", "gzip"),
        (b"PK\x03\x04", "zip"),
        (b"\x30\x82\x01\x99\x30", "DER"),
        (b"REDIS0011\xfa\0", "binary"),
        (b"a\n\xe4", "line 2 is not UTF-8"),
    ] {
        let error = read_text(content, 100).unwrap_err().to_string();
        assert!(error.contains(name), "{error}");
    }
}

#[test]
fn a_limit_is_exact_and_ends_an_endless_input() {
    assert_eq!(read_limited(&b"abc"[..], 3).unwrap(), b"abc");
    std::assert_matches!(read_limited(&b"abc"[..], 2), Err(FileError::TooLong(2)));
    std::assert_matches!(
        read_limited(io::repeat(1), 200_000),
        Err(FileError::TooLong(200_000))
    );
}

#[test]
fn formatted_text_is_escaped_and_bytes_are_not() {
    assert_eq!(
        escaped("ä\n\x1b[31m\u{9b}\u{202e}"),
        r"ä\n\x1b[31m\u009b\u202e"
    );
    let mut out = Escaping(Vec::new());
    writeln!(out, "a\r\x1b").unwrap();
    out.write_all(b"\x1b").unwrap();
    assert_eq!(out.0, b"a\\r\\x1b\n\x1b");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7379), cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn what_is_written_is_read_back(nanos: u64, bytes: u64, ip: IpAddr, port: u16) {
        let duration = Duration::from_nanos(nanos);
        prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        prop_assert_eq!(parse_size(&ByteSize(bytes).to_string(), SizeUnits::Standard), Ok(ByteSize(bytes)));
        let address = Ok(HostPort { host: ip.to_string(), port });
        prop_assert_eq!(&HostPort::parse(&SocketAddr::new(ip, port).to_string(), 1), &address);
        prop_assert_eq!(&HostPort::parse(&format!("[{ip}]"), port), &address);
    }

    #[test]
    fn case_spaces_and_fractions_keep_the_value(
        quarters in 0_u32..100_000, gap in "[ \t]{0,2}", size in "[mM][iI][bB]?|[mM]b", time in "[mM]([iI][nN](ute)?s?)?",
    ) {
        let number = format!("{gap}{}{gap}", f64::from(quarters) / 4.0);
        let bytes = ByteSize(u64::from(quarters) << 18);
        prop_assert_eq!(parse_size(&format!("{number}{size}{gap}"), SizeUnits::Standard), Ok(bytes));
        prop_assert_eq!(parse_duration(&format!("{number}{time}{gap}")), Ok(Duration::from_secs(15) * quarters));
    }

    #[test]
    fn any_text_is_refused_or_has_a_stable_value(text in r"[0-9]{0,22}[-0-9.,:_ %\[\]eEkMibBsmhä]{0,8}") {
        if let Ok(duration) = parse_duration(&text) {
            prop_assert_eq!(parse_duration(&format_duration(duration)), Ok(duration));
        }
        if let Ok(size) = parse_size(&text, SizeUnits::Redis) {
            prop_assert_eq!(parse_size(&size.to_string(), SizeUnits::Standard), Ok(size));
        }
        if let Ok(address) = HostPort::parse(&text, 1) {
            prop_assert_eq!(HostPort::parse(&address.to_string(), 2), Ok(address));
        }
    }

    #[test]
    fn the_way_of_saving_keeps_the_content(
        rows in prop::collection::vec(("[a-z$ä]{1,9}", "[ \t]{0,4}", "(# note)?"), 0..9),
        bom in "\u{feff}?", end in select(vec!["\n", "\r\n", "\r"]),
    ) {
        let saved = rows.iter().fold(bom, |file, (row, gap, note)| format!("{file}{note}{end}{gap}{row}{gap}{end}"));
        let text = read_text(saved.as_bytes(), 1_000).unwrap();
        prop_assert!(content_lines(text.as_bytes()).eq(rows.iter().map(|(row, ..)| row.as_bytes())));
    }

    #[test]
    fn escaped_text_has_no_controls_and_json_keeps_its_meaning(text in r"[\x00-\xff\u{2028}-\u{202e}]{0,20}") {
        prop_assert!(!escaped(&text).contains(char::is_control));
        let json = serde_json::to_string(&text).unwrap();
        prop_assert_eq!(serde_json::from_str::<String>(&escaped(&json)).unwrap(), text);
    }
}
