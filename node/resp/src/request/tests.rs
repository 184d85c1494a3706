use super::*;

const LIMITS: RequestLimits =
    RequestLimits { command_bytes_max: 1024, arguments_max: 64, authenticated: true };

fn parse(bytes: &[u8], limits: &RequestLimits) -> Result<Option<Vec<Vec<u8>>>, ProtocolError> {
    let mut parser = RequestParser::default();
    parser.parse(bytes, limits).map(|request| {
        request.map(|request| request.command.words().map(|argument| argument.to_vec()).collect())
    })
}

fn check(bytes: &str, expect: Result<Option<&[&str]>, ProtocolError>) {
    let found = parse(bytes.as_bytes(), &LIMITS);
    let expect = expect
        .map(|argv| argv.map(|argv| argv.iter().map(|word| word.as_bytes().to_vec()).collect()));
    assert_eq!(found, expect, "{bytes:?}");
}

#[test]
fn complete_requests_are_parsed() {
    check("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", Ok(Some(&["GET", "k"])));
    check("*2\r\n$3\r\nGET\r\n$0\r\n\r\n", Ok(Some(&["GET", ""])));
    check("PING\r\n", Ok(Some(&["PING"])));
    check("set a \"b c\"\n", Ok(Some(&["set", "a", "b c"])));
    check("\r\n", Ok(Some(&[])));
    check("*0\r\n", Ok(Some(&[])));
    check("*-1\r\n", Ok(Some(&[])));
}

#[test]
fn incomplete_requests_wait_for_more_input() {
    for bytes in ["", "*", "*2", "*2\r", "*2\r\n", "*1\r\n$", "*1\r\n$4\r\nPING", "PING", "*1\r\nx"]
    {
        check(bytes, Ok(None));
    }
}

#[test]
fn error_messages_match_redis() {
    let check = |bytes: &str, text: &str| {
        let error = parse(bytes.as_bytes(), &LIMITS).unwrap_err();
        assert_eq!(String::from_utf8(error.reply()).unwrap(), text, "{bytes:?}");
    };
    check("*x\r\n", "-ERR Protocol error: invalid multibulk length\r\n");
    check("*99999999999999999999\r\n", "-ERR Protocol error: invalid multibulk length\r\n");
    check("*1\r\n$-1\r\n", "-ERR Protocol error: invalid bulk length\r\n");
    check("*1\r\n:1\r\n", "-ERR Protocol error: expected '$', got ':'\r\n");
    check("ECHO \"a\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n");
    check(&"*".repeat(70_000), "-ERR Protocol error: too big mbulk count string\r\n");
    check(
        &format!("*1\r\n${}", "1".repeat(70_000)),
        "-ERR Protocol error: too big bulk count string\r\n",
    );
    check("POST / HTTP/1.1\r\n", "");
}

#[test]
fn limit_error_names_the_setting() {
    let check = |bytes: &str, limits: &RequestLimits, text: &str| {
        let error = parse(bytes.as_bytes(), limits).unwrap_err();
        let reply = String::from_utf8(error.reply()).unwrap();
        assert_eq!(reply, format!("-ERR Protocol error: {text}\r\n"));
    };
    let setting = "longer than 1024 bytes (command_bytes_max in node.toml)";
    check("*1\r\n$1025\r\n", &LIMITS, &format!("invalid bulk length: a command {setting}"));
    check("*1\r\n$536870913\r\n", &LIMITS, &format!("invalid bulk length: a command {setting}"));
    let many = format!("*3\r\n$900\r\n{}\r\n$900\r\n", "v".repeat(900));
    check(&many, &LIMITS, &format!("invalid bulk length: a command {setting}"));
    check(
        &"x".repeat(1025),
        &LIMITS,
        "too big inline request: at most 1024 bytes; send long commands as arrays",
    );
    let line = "too big inline request: at most 65536 bytes; send long commands as arrays";
    check(&"x".repeat(70_000), &RequestLimits::authenticated(8 << 20), line);

    let early = RequestLimits::unauthenticated();
    check("*11\r\n", &early, "unauthenticated multibulk length: at most 10 arguments before AUTH");
    let argument = "unauthenticated bulk length: at most 2048 bytes before AUTH";
    check("*1\r\n$2049\r\n", &early, argument);
    let two = format!("*2\r\n$1500\r\n{}\r\n$1500\r\n", "v".repeat(1500));
    check(&two, &early, argument);
    let line = "too big inline request: at most 2048 bytes before AUTH";
    check(&"x".repeat(3_000), &early, line);
    check(&format!("*{}", "1".repeat(3_000)), &early, "too big mbulk count string");
}

/// PITFALLS 66: an argument of exactly the maximum length is accepted, and one more byte is an
/// error.
#[test]
fn the_limit_is_exact() {
    let bytes = |length: usize| format!("*1\r\n${length}\r\n{}\r\n", "v".repeat(length));
    for length in [1023, 1024] {
        assert!(parse(bytes(length).as_bytes(), &LIMITS).unwrap().is_some(), "{length}");
    }
    let rejected = parse(bytes(1025).as_bytes(), &LIMITS);
    assert!(rejected.unwrap_err().to_string().contains("longer than 1024 bytes"));
}

#[test]
fn released_bytes_count_toward_the_limit() {
    let stream = format!("*20\r\n{}", format!("$99\r\n{}\r\n", "v".repeat(99)).repeat(20));
    let error = outcome(stream.as_bytes(), 50).1.expect("it is too long");
    assert!(error.to_string().contains("longer than 1024 bytes"));
}

#[test]
fn command_may_have_millions_of_arguments() {
    assert_eq!(parse(b"*5000000\r\n", &RequestLimits::authenticated(64 << 20)), Ok(None));
}

#[test]
fn any_split_yields_the_same_requests() {
    let stream = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nv\r\nvv\r\nPING \"a b\"\r\n*1\r\n$4\r\nPING\r\n\r\n*0\r\n";
    let unsplit = outcome(stream, stream.len());
    assert_eq!((unsplit.0.len(), &unsplit.1, unsplit.2), (5, &None, 0));
    for piece in 1..stream.len() {
        assert_eq!(outcome(stream, piece), unsplit, "in pieces of {piece}");
    }
}

/// Feeds the stream to the parser in pieces of `piece` bytes. Returns the parsed requests, the
/// error if any, and the number of bytes left over.
fn outcome(stream: &[u8], piece: usize) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>, usize) {
    let mut parser = RequestParser::default();
    let mut buffer = Vec::new();
    let mut requests = Vec::new();
    for bytes in stream.chunks(piece) {
        buffer.extend_from_slice(bytes);
        loop {
            let consumed = match parser.parse(&buffer, &LIMITS) {
                Err(error) => return (requests, Some(error), 0),
                Ok(None) => {
                    buffer.drain(..parser.release());
                    break;
                }
                Ok(Some(request)) => {
                    requests.push(request.command.words().map(|word| word.to_vec()).collect());
                    request.consumed
                }
            };
            assert!(consumed > 0 && consumed <= buffer.len());
            assert!(held(&parser) <= 64 * 1024);
            buffer.drain(..consumed);
        }
    }
    (requests, None, buffer.len())
}

/// Returns the memory that the parser itself has allocated, excluding the caller's input buffer.
fn held(parser: &RequestParser) -> usize {
    parser.memory_bytes()
}

/// PITFALLS 42: a header declares a large request, but only a few bytes have arrived. The parser
/// must not allocate memory for the declared length.
#[test]
fn headers_reserve_nothing() {
    let limits = RequestLimits::authenticated(8 << 20);
    for bytes in ["*1048576\r\n", "*1048576\r\n$8388000\r\n", "*2\r\n$8388000\r\nabc"] {
        let mut parser = RequestParser::default();
        assert_eq!(parser.parse(bytes.as_bytes(), &limits), Ok(None), "{bytes:?}");
        assert!(held(&parser) < 100, "{bytes:?}");
    }
}

/// A large value arrives in small pieces. Each call resumes where the previous one stopped.
#[test]
fn incomplete_request_is_not_rescanned() {
    let mut parser = RequestParser::default();
    let limits = RequestLimits::authenticated(1 << 20);
    let mut buffer = b"*2\r\n$3\r\nSET\r\n$1000000\r\n".to_vec();
    for _ in 0..1_000 {
        assert_eq!(parser.parse(&buffer, &limits), Ok(None));
        assert_eq!(parser.release(), buffer.len());
        buffer.clear();
        buffer.extend_from_slice(&[b'v'; 1000]);
    }
    buffer.extend_from_slice(b"\r\n");
    let request = parser.parse(&buffer, &limits).unwrap().unwrap();
    assert_eq!(request.consumed, buffer.len());
    // Send a long, unterminated line. The parser must remember that it already searched these bytes
    // for a line ending.
    let mut parser = RequestParser::default();
    assert_eq!(parser.parse(&[b'x'; 5000], &limits), Ok(None));
    assert_eq!(parser.scanned, 5000);
}

mod any_bytes {
    use proptest::prelude::*;

    use super::*;

    /// Generates random input that is biased toward fragments of valid requests.
    fn stream() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            Just(b"*".to_vec()),
            Just(b"$".to_vec()),
            Just(b"\r\n".to_vec()),
            Just(b"*2\r\n$3\r\nGET\r\n$1\r\nk\r\n".to_vec()),
            Just(b"PING \"x\\x41\" 'y'\r\n".to_vec()),
            any::<i64>().prop_map(|number| number.to_string().into_bytes()),
            (0..40i64).prop_map(|number| number.to_string().into_bytes()),
            proptest::collection::vec(any::<u8>(), 0..12),
        ];
        proptest::collection::vec(piece, 0..24).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        /// PITFALLS 67: no input causes a panic, and the result does not depend on how the network
        /// splits the stream.
        #[test]
        fn result_does_not_depend_on_fragmentation(stream in stream(), piece in 1usize..20) {
            prop_assert_eq!(outcome(&stream, piece), outcome(&stream, stream.len().max(1)));
        }
    }
}
