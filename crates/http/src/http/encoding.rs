//! Reads a request's body as text, whatever its encoding.
//!
//! 1. A byte-order mark names UTF-8, UTF-16 or UTF-32.
//! 2. Without one, the zeros among the first bytes tell UTF-16 and UTF-32 from the rest, because JSON begins with ASCII
//!    characters (RFC 4627, section 3).
//! 3. Everything else is UTF-8 if it can be, whatever `Content-Type` says: programs exist that name a charset of their
//!    system and send UTF-8.
//! 4. Only then the `charset` of `Content-Type` counts. Windows PowerShell 5 sends Latin-1.
//!
//! Caveat: a text in an older encoding that is valid UTF-8 by chance is taken for UTF-8. That takes very short texts:
//! each further character beyond ASCII makes it less likely.

use std::borrow::Cow;

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use hyper::HeaderMap;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE};

use super::BODY_BYTES_MAX;
use super::problem::Problem;
use super::reply::Failure;

/// Advice for the sender of a body that cannot be decoded.
const ADVICE: &str =
    "send the body in UTF-8, or name its encoding, as in 'Content-Type: application/json; charset=iso-8859-1'";

/// Returns the body as text.
///
/// # Errors
/// The first byte that does not fit, or `TooLarge` if the text has more than [`BODY_BYTES_MAX`] bytes in UTF-8.
pub(crate) fn text<'a>(body: &'a [u8], headers: &HeaderMap) -> Result<Cow<'a, str>, Failure> {
    match body {
        [0xef, 0xbb, 0xbf, ..] => from_utf8(body, 3, headers),
        [0xff, 0xfe, 0, 0, ..] => from_utf32(body, 4, u32::from_le_bytes, "UTF-32LE"),
        [0, 0, 0xfe, 0xff, ..] => from_utf32(body, 4, u32::from_be_bytes, "UTF-32BE"),
        [0xff, 0xfe, ..] => from_charset(body, 2, UTF_16LE),
        [0xfe, 0xff, ..] => from_charset(body, 2, UTF_16BE),
        [0, 0, 0, _, ..] => from_utf32(body, 0, u32::from_be_bytes, "UTF-32BE"),
        [_, 0, 0, 0, ..] => from_utf32(body, 0, u32::from_le_bytes, "UTF-32LE"),
        [0, _, ..] => from_charset(body, 0, UTF_16BE),
        [_, 0, ..] => from_charset(body, 0, UTF_16LE),
        _ => from_utf8(body, 0, headers),
    }
}

/// Here and below, `mark` is the length of the byte-order mark, which is skipped.
fn from_utf8<'a>(body: &'a [u8], mark: usize, headers: &HeaderMap) -> Result<Cow<'a, str>, Failure> {
    let at = match std::str::from_utf8(&body[mark..]) {
        Ok(text) => return Ok(text.into()),
        Err(error) => mark + error.valid_up_to(),
    };
    if let Some(compression) = headers.get(CONTENT_ENCODING).filter(|coding| *coding != "identity") {
        let compression = String::from_utf8_lossy(compression.as_bytes());
        return Err(unreadable(
            body,
            at,
            "UTF-8",
            &format!("send the body as it is, without 'Content-Encoding: {compression}'"),
        ));
    }
    match charset(headers) {
        Some(name) if mark == 0 => match encoding(name) {
            Some(encoding) if encoding != UTF_8 => from_charset(body, 0, encoding),
            Some(_) => Err(unreadable(body, at, "UTF-8, which Content-Type names", ADVICE)),
            None => Err(unreadable(body, at, "UTF-8, and the charset that Content-Type names is unknown", ADVICE)),
        },
        _ => Err(unreadable(body, at, "UTF-8", ADVICE)),
    }
}

fn from_charset<'a>(body: &'a [u8], mark: usize, encoding: &'static Encoding) -> Result<Cow<'a, str>, Failure> {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let bytes = &body[mark..];
    let needed = decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(usize::MAX);
    // The decoder stops where the text is full.
    let mut text = String::with_capacity(needed.min(BODY_BYTES_MAX));
    let (result, read) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    match result {
        DecoderResult::InputEmpty => Ok(text.into()),
        DecoderResult::OutputFull => Err(Failure::TooLarge { bytes_max: BODY_BYTES_MAX }),
        DecoderResult::Malformed(length, read_after) => {
            let at = mark + read.saturating_sub(usize::from(length) + usize::from(read_after));
            Err(unreadable(body, at, encoding.name(), ADVICE))
        }
    }
}

fn from_utf32<'a>(body: &'a [u8], mark: usize, read: fn([u8; 4]) -> u32, name: &str) -> Result<Cow<'a, str>, Failure> {
    let character = |bytes: &[u8]| char::from_u32(read(bytes.try_into().ok()?));
    let mut text = String::with_capacity(body.len() / 4);
    for (index, bytes) in body[mark..].chunks(4).enumerate() {
        text.push(character(bytes).ok_or_else(|| unreadable(body, mark + index * 4, name, ADVICE))?);
    }
    // No character takes more bytes in UTF-8 than in UTF-32, so the text is within the limit of the body.
    Ok(text.into())
}

fn unreadable(body: &[u8], at: usize, encoding: &str, advice: &str) -> Failure {
    let byte = body.get(at).copied().unwrap_or_default();
    let why = format!("byte {at} of the body, 0x{byte:02x}, is not {encoding}; {advice}");
    Failure::Invalid(vec![Problem::json_invalid(at, &why)])
}

/// The `charset` of the content type.
fn charset(headers: &HeaderMap) -> Option<&str> {
    let parameters = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').skip(1);
    let mut pairs = parameters.filter_map(|parameter| parameter.split_once('='));
    let (_, charset) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"))?;
    Some(charset.trim().trim_matches(['"', '\'']))
}

/// The encoding of that name. Python spells some with a hyphen more than the web does: `latin-1`.
fn encoding(charset: &str) -> Option<&'static Encoding> {
    let known = |name: &str| Encoding::for_label_no_replacement(name.as_bytes());
    known(charset).or_else(|| known(&charset.replace(['-', '_'], "")))
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    fn typed(content_type: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(content_type))])
    }

    fn refusal(body: &[u8], headers: &HeaderMap) -> String {
        match text(body, headers) {
            Err(Failure::Invalid(problems)) => problems[0].msg.clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn every_encoding_of_unicode_is_told_apart() {
        let json = r#"{"message":"naïve 漢字 😀"}"#;
        let utf16 = |to: fn(u16) -> [u8; 2]| json.encode_utf16().flat_map(to).collect::<Vec<_>>();
        let utf32 = |to: fn(u32) -> [u8; 4]| json.chars().flat_map(|one| to(one.into())).collect::<Vec<_>>();
        // The charset of `Content-Type` is wrong for all of them, as that of many programs is.
        let headers = typed("application/json; charset=iso-8859-1");
        for (mark, bytes) in [
            (&b"\xef\xbb\xbf"[..], json.as_bytes().to_vec()),
            (b"\xff\xfe", utf16(u16::to_le_bytes)),
            (b"\xfe\xff", utf16(u16::to_be_bytes)),
            (b"\xff\xfe\0\0", utf32(u32::to_le_bytes)),
            (b"\0\0\xfe\xff", utf32(u32::to_be_bytes)),
        ] {
            assert_eq!(text(&bytes, &headers).unwrap(), json, "{mark:?} left out");
            assert_eq!(text(&[mark, &bytes].concat(), &headers).unwrap(), json, "{mark:?}");
        }
        assert_eq!(text(b"{}", &headers).unwrap(), "{}");
        assert_eq!(text(b"", &headers).unwrap(), "");
    }

    #[test]
    fn the_charset_counts_if_the_bytes_are_no_utf8() {
        for (content_type, bytes, want) in [
            ("application/json; charset=iso-8859-1", &b"\"caf\xe9\""[..], "\"café\""),
            ("application/json;Charset=\"Latin-1\"", b"\"caf\xe9\"", "\"café\""),
            ("text/json; profile=x; charset=windows-1251", b"\"\xcf\xf0\"", "\"Пр\""),
            ("application/json; charset=gb2312", b"\"\xc4\xe3\xba\xc3\"", "\"你好\""),
            ("application/json; charset=latin1", "\"café\"".as_bytes(), "\"café\""),
            ("application/json; charset=nonsense", "\"café\"".as_bytes(), "\"café\""),
        ] {
            assert_eq!(text(bytes, &typed(content_type)).unwrap(), want, "{content_type}");
        }
    }

    #[test]
    fn what_fits_no_encoding_is_reported_with_its_location_and_what_to_send() {
        let latin = b"\"caf\xe9\"";
        for (headers, body, parts) in [
            (HeaderMap::new(), &latin[..], ["byte 4 of the body, 0xe9, is not UTF-8;", "charset=iso-8859-1"]),
            (typed("application/json; charset=utf-8"), latin, ["0xe9, is not UTF-8, which", "send the body in UTF-8"]),
            (typed("application/json; charset=nonsense"), latin, ["0xe9, is not UTF-8, and", "is unknown"]),
            (typed("application/json; charset=gbk"), b"\"\xc4\xe3\xff\"", ["byte 3 of the body, 0xff,", "is not GBK"]),
            (HeaderMap::new(), b"\xef\xbb\xbf\"\xe9\"", ["byte 4 of the body, 0xe9,", "is not UTF-8"]),
            (HeaderMap::new(), b"{\0\0\xd8}\0", ["byte 2 of the body, 0x00,", "is not UTF-16LE"]),
            (HeaderMap::new(), b"{\0}", ["byte 2 of the body, 0x7d,", "is not UTF-16LE"]),
            (HeaderMap::new(), b"{\0\0\0\0\0\x11\0", ["byte 4 of the body, 0x00,", "is not UTF-32LE"]),
            (HeaderMap::new(), b"{\0\0\0}\0", ["byte 4 of the body, 0x7d,", "is not UTF-32LE"]),
        ] {
            let message = refusal(body, &headers);
            assert!(parts.iter().all(|part| message.contains(part)), "{parts:?} in {message}");
        }
        let compressed = HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static("gzip"))]);
        assert!(refusal(b"\x1f\x8b\x08", &compressed).contains("without 'Content-Encoding: gzip'"));
    }

    #[test]
    fn a_text_that_grows_over_the_limit_is_too_large() {
        let body = vec![0xe9; BODY_BYTES_MAX / 2 + 1];
        let found = text(&body, &typed("application/json; charset=latin1"));
        assert!(matches!(found, Err(Failure::TooLarge { bytes_max: BODY_BYTES_MAX })), "{found:?}");
        assert_eq!(text(&body[..1000], &typed("application/json; charset=latin1")).unwrap().len(), 2000);
    }
}
