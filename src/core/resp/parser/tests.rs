use proptest::prelude::*;

use super::*;

const LIMITS: Limits = Limits {
    value_bytes_max: 100,
    request_bytes_max: 200,
    args_max: 50,
};

/// For a million short arguments, the parser needs more memory than the arguments. That memory used
/// to be held until the connection was closed, and was not counted.
#[test]
fn the_memory_of_a_large_request_is_reported_and_freed() {
    let mut parser = Parser::new(Limits {
        args_max: 100_000,
        ..LIMITS
    });
    let request = [&b"*100000\r\n"[..], &b"$0\r\n\r\n".repeat(100_000)].concat();
    let half = &request[..request.len() / 2];
    assert_eq!(parser.parse(half), Ok(Parsed::Incomplete { discard: 0 }));
    assert_eq!(parser.many_args(), 49_999);
    let consumed = request.len();
    assert_eq!(parser.parse(&request), Ok(Parsed::Request { consumed }));
    assert_eq!(parser.parse(b""), Ok(Parsed::Incomplete { discard: 0 }));
    assert_eq!(parser.many_args(), 0);
    assert!(parser.ranges.capacity() <= RANGES_KEPT);
}

#[test]
fn the_next_request_follows_one_that_was_given_up_at_any_byte() {
    let request = b"*3\r\n$4\r\nSADD\r\n$1\r\nk\r\n$6\r\nmember\r\n";
    for arrived in "*3\r\n".len()..request.len() {
        let mut parser = Parser::new(LIMITS);
        parser.parse(&request[..arrived]).unwrap();
        parser.give_up();
        let Ok(Parsed::Incomplete { discard }) = parser.parse(&request[..arrived]) else {
            panic!("{arrived}");
        };
        let consumed = request.len() - discard;
        let dropped = Parsed::TooBig { consumed, bytes: 0 };
        assert_eq!(parser.parse(&request[discard..]), Ok(dropped));
        let consumed = request.len();
        assert_eq!(parser.parse(request), Ok(Parsed::Request { consumed }));
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Found {
    Request(Vec<Vec<u8>>),
    TooBig(u64),
    Broken(ProtocolError),
}

/// The limits for a client that has not logged in.
#[test]
fn before_the_login_a_request_is_short() {
    let mut parser = Parser::new(Limits {
        value_bytes_max: 1 << 20,
        request_bytes_max: 1 << 22,
        args_max: 1 << 20,
    });
    let argument = |length: usize| {
        [
            format!("${length}\r\n").into_bytes(),
            vec![b'x'; length],
            b"\r\n".to_vec(),
        ]
        .concat()
    };
    let of_ten = [b"*10\r\n".to_vec(), argument(1_638).repeat(10)].concat();
    let inline = [vec![b'x'; 16 * 1024], b"\n".to_vec()].concat();
    let too_much = [
        (
            b"*11\r\n".to_vec(),
            ProtocolError::UnauthenticatedMultibulkLength,
        ),
        (
            b"*2\r\n$16385\r\n".to_vec(),
            ProtocolError::UnauthenticatedBulkLength,
        ),
        (
            [b"*2\r\n".to_vec(), argument(16_000), b"$400\r\n".to_vec()].concat(),
            ProtocolError::UnauthenticatedBulkLength,
        ),
        (vec![b'x'; 16 * 1024 + 1], ProtocolError::InlineLine),
    ];
    for (bytes, error) in too_much {
        parser = Parser::new(parser.limits);
        parser.set_authenticated(false);
        assert_eq!(parser.parse(&bytes), Err(error));
        parser = Parser::new(parser.limits);
        let parsed = parser.parse(&bytes);
        std::assert_matches!(parsed, Ok(Parsed::Incomplete { .. }));
    }
    parser = Parser::new(parser.limits);
    parser.set_authenticated(false);
    for bytes in [of_ten, inline] {
        let consumed = bytes.len();
        assert_eq!(parser.parse(&bytes), Ok(Parsed::Request { consumed }));
    }
}

/// Passes the pieces to the parser one after the other, like a connection.
fn feed(pieces: &[&[u8]]) -> Vec<Found> {
    let mut parser = Parser::new(LIMITS);
    let mut input = Vec::new();
    let mut found = Vec::new();
    for piece in pieces {
        input.extend_from_slice(piece);
        loop {
            match parser.parse(&input) {
                Ok(Parsed::Incomplete { discard }) => {
                    input.drain(..discard);
                    break;
                }
                Ok(Parsed::Request { consumed }) => {
                    let args = parser.args(&input).iter().map(<[u8]>::to_vec).collect();
                    found.push(Found::Request(args));
                    input.drain(..consumed);
                }
                Ok(Parsed::TooBig { consumed, bytes }) => {
                    found.push(Found::TooBig(bytes));
                    input.drain(..consumed);
                }
                Err(error) => {
                    found.push(Found::Broken(error));
                    return found;
                }
            }
        }
        assert!(input.len() < 1_000 + LINE_BYTES_MAX, "memory is bounded");
    }
    found
}

fn words(words: &[&str]) -> Found {
    Found::Request(words.iter().map(|word| word.as_bytes().to_vec()).collect())
}

#[test]
fn requests_in_both_forms() {
    assert_eq!(
        feed(&[b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n"]),
        [words(&["GET", "k"])]
    );
    assert_eq!(
        feed(&[b"GET k\r\nPING\n"]),
        [words(&["GET", "k"]), words(&["PING"])]
    );
    assert_eq!(
        feed(&[b"*0\r\n*-1\r\n\r\nPING\r\n"]),
        [words(&[]), words(&[]), words(&[]), words(&["PING"])]
    );
}

#[test]
fn inline_quotes_are_those_of_redis() {
    let line = b"SET \"a b\" \"\\x41\\n\\\"\" 'it\\'s' x\"y\"\r\n";
    assert_eq!(
        feed(&[line]),
        [words(&["SET", "a b", "A\n\"", "it's", "xy"])]
    );
    for broken in ["SET \"a", "SET 'a", "SET \"a\"b", "SET 'a'b"] {
        let line = format!("{broken}\r\n");
        assert_eq!(
            feed(&[line.as_bytes()]),
            [Found::Broken(ProtocolError::Quotes)],
            "{broken}"
        );
    }
}

#[test]
fn broken_requests_have_the_errors_of_redis() {
    use ProtocolError as E;
    for (input, error) in [
        (&b"*2147483647\r\n"[..], E::MultibulkLength),
        (b"*abc\r\n", E::MultibulkLength),
        (b"*51\r\n", E::MultibulkLength),
        (b"*1\r\nGET\r\n", E::NotBulk(b'G')),
        (b"*1\r\n$-1\r\n", E::BulkLength),
        (b"*1\r\n$600000000\r\n", E::BulkLength),
        (b"*1\r\n$x\r\n", E::BulkLength),
    ] {
        assert_eq!(
            feed(&[input]),
            [Found::Broken(error)],
            "{}",
            input.escape_ascii()
        );
    }
    let endless = vec![b'x'; LINE_BYTES_MAX + 1];
    assert_eq!(feed(&[&endless]), [Found::Broken(E::InlineLine)]);
    let endless = [b"*1\r\n$".to_vec(), vec![b'1'; LINE_BYTES_MAX + 1]].concat();
    assert_eq!(feed(&[&endless]), [Found::Broken(E::BulkLine)]);
    let endless = [b"*".to_vec(), vec![b'1'; LINE_BYTES_MAX + 1]].concat();
    assert_eq!(feed(&[&endless]), [Found::Broken(E::MultibulkLine)]);
}

#[test]
fn a_request_that_is_too_big_is_dropped_as_it_arrives() {
    let mut stream = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\n".to_vec();
    stream.extend(vec![b'v'; 1_000_000]);
    stream.extend(b"\r\nPING\r\n");
    let pieces: Vec<&[u8]> = stream.chunks(100).collect();
    assert_eq!(feed(&pieces), [Found::TooBig(1_000_000), words(&["PING"])]);
    // Nothing is left of the input, but the request has not ended.
    let mut parser = Parser::new(LIMITS);
    assert!(parser.is_between_requests());
    let begun = parser.parse(&stream[..100]);
    assert_eq!(begun, Ok(Parsed::Incomplete { discard: 100 }));
    assert!(!parser.is_between_requests());
    // Each argument fits, together they do not.
    let arg = format!("$90\r\n{}\r\n", "v".repeat(90));
    let stream = format!("*4\r\n$4\r\nMSET\r\n{arg}{arg}{arg}PING\r\n");
    assert_eq!(
        feed(&[stream.as_bytes()]),
        [Found::TooBig(274), words(&["PING"])]
    );
}

proptest! {
    #[test]
    fn any_split_of_a_stream_parses_to_the_same(
        requests in prop::collection::vec(
            prop::collection::vec(prop::collection::vec(any::<u8>(), 0..130), 1..5), 0..8),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..10),
    ) {
        let mut stream = Vec::new();
        for request in &requests {
            stream.extend(format!("*{}\r\n", request.len()).bytes());
            for arg in request {
                stream.extend(format!("${}\r\n", arg.len()).bytes());
                stream.extend(arg);
                stream.extend(b"\r\n");
            }
        }
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(stream.len() + 1)).collect();
        cuts.extend([0, stream.len()]);
        cuts.sort_unstable();
        let pieces: Vec<&[u8]> = cuts.windows(2).map(|w| &stream[w[0]..w[1]]).collect();
        let found = feed(&pieces);
        prop_assert_eq!(&found, &feed(&[&stream]));
        prop_assert_eq!(found.len(), requests.len());
        for (found, request) in found.iter().zip(&requests) {
            match found {
                Found::Request(args) => prop_assert_eq!(args, request),
                Found::TooBig(_) => {
                    let over = request.iter().any(|arg| arg.len() > LIMITS.value_bytes_max);
                    let sum: usize = request.iter().map(Vec::len).sum();
                    prop_assert!(over || sum > LIMITS.request_bytes_max);
                }
                Found::Broken(error) => prop_assert!(false, "{}", error),
            }
        }
    }

    #[test]
    fn the_shortcut_changes_no_result(
        lengths in prop::collection::vec(
            prop_oneof![4 => 0..20_usize, 1 => prop::sample::select(&[99, 100, 999, 1_000, 9_999, 10_000])], 0..10),
        bytes_max in prop::sample::select(&[100, 1 << 20, 1 << 20]),
        place: prop::sample::Index,
        replacement in "[-*$\r\n0-9:/]{0,2}",
        is_authenticated in prop::bool::weighted(0.9),
    ) {
        let limits = Limits { value_bytes_max: bytes_max, request_bytes_max: 2 * bytes_max, ..LIMITS };
        let words = lengths.iter().map(|&length| ["$", &length.to_string(), "\r\n", &"1".repeat(length), "\r\n"].concat());
        let valid = format!("*{}\r\n{}", lengths.len(), words.collect::<String>());
        let lines: Vec<usize> = valid.match_indices(['*', '$']).map(|(at, _)| at).collect();
        let line = *place.get(&lines);
        let valid = valid.as_bytes();
        let altered = (line..line + 4).map(|at| [&valid[..at], replacement.as_bytes(), &valid[at + 1..]].concat());
        for input in altered.chain([valid.to_vec()]) {
            let [mut quick, mut slow] = [Parser::new(limits), Parser::new(limits)];
            quick.set_authenticated(is_authenticated);
            slow.set_authenticated(is_authenticated);
            prop_assert_eq!(quick.parse(&input), slow.parse_in_steps(&input));
            prop_assert_eq!((quick.state, quick.ranges), (slow.state, slow.ranges));
        }
    }

    #[test]
    fn any_input_gives_requests_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        feed(&[&bytes]);
    }

    #[test]
    fn integers_are_read_as_redis_does(number: i64) {
        prop_assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        let plus = format!("+{number}");
        prop_assert_eq!(integer(plus.as_bytes()), None);
        let zero = format!("0{number}");
        prop_assert_eq!(integer(zero.as_bytes()), None);
    }
}
