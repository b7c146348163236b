//! Reads a request's body as text: by its byte order mark, or else by the `charset` of `Content-Type`, or else as UTF-8.

use std::borrow::Cow;

use hyper::HeaderMap;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE};
use trine_protocol::saved::{self, NotText};

use super::BODY_BYTES_MAX;
use super::problem::Problem;
use super::reply::Failure;

/// Advice for the sender of a body that cannot be decoded.
const ADVICE: &str =
    "send the body in UTF-8, or name its encoding, as in 'Content-Type: application/json; charset=iso-8859-1'";

/// Returns the body as text.
///
/// # Errors
/// The first character that does not fit, or `TooLarge` if the text has more than [`BODY_BYTES_MAX`] bytes in UTF-8.
pub(crate) fn text<'a>(body: &'a [u8], headers: &HeaderMap) -> Result<Cow<'a, str>, Failure> {
    let (at, what) = match saved::text(body, charset(headers)) {
        Ok(text) if text.len() > BODY_BYTES_MAX => return Err(Failure::TooLarge { bytes_max: BODY_BYTES_MAX }),
        Ok(text) => return Ok(text),
        Err(NotText::UnknownCharset) => (0, "the charset that Content-Type names is unknown".to_owned()),
        Err(NotText::Malformed { encoding, characters }) => {
            (characters, format!("character {characters} of the body is not {encoding}"))
        }
    };
    let why = match headers.get(CONTENT_ENCODING).filter(|coding| *coding != "identity") {
        Some(coding) => {
            let compression = String::from_utf8_lossy(coding.as_bytes());
            format!("{what}; send the body as it is, without 'Content-Encoding: {compression}'")
        }
        None => format!("{what}; {ADVICE}"),
    };
    Err(Failure::Invalid(vec![Problem::json_invalid(at, &why)]))
}

/// The `charset` of the content type.
fn charset(headers: &HeaderMap) -> Option<&str> {
    let parameters = headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').skip(1);
    let mut pairs = parameters.filter_map(|parameter| parameter.split_once('='));
    let (_, charset) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"))?;
    Some(charset.trim().trim_matches(['"', '\''])).filter(|charset| !charset.is_empty())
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
    fn a_byte_order_mark_counts_before_the_charset() {
        let json = r#"{"message":"naïve 漢字 😀"}"#;
        let utf16 = |to: fn(u16) -> [u8; 2]| json.encode_utf16().flat_map(to).collect::<Vec<_>>();
        let headers = typed("application/json; charset=iso-8859-1");
        for (mark, bytes) in [
            (&b"\xef\xbb\xbf"[..], json.as_bytes().to_vec()),
            (b"\xff\xfe", utf16(u16::to_le_bytes)),
            (b"\xfe\xff", utf16(u16::to_be_bytes)),
        ] {
            assert_eq!(text(&[mark, &bytes].concat(), &headers).unwrap(), json, "{mark:?}");
        }
        assert_eq!(text(b"", &headers).unwrap(), "");
        assert_eq!(text(b"\xef\xbb\xbf{}", &typed("application/json; charset=utf-8-sig")).unwrap(), "{}");
    }

    #[test]
    fn without_a_mark_the_charset_counts() {
        for (content_type, bytes, want) in [
            ("application/json", "\"café\"".as_bytes(), "\"café\""),
            ("application/json; charset=", "\"café\"".as_bytes(), "\"café\""),
            ("application/json; charset=iso-8859-1", b"\"caf\xe9\"", "\"café\""),
            ("application/json;Charset=\"Latin-1\"", b"\"caf\xe9\"", "\"café\""),
            ("text/json; profile=x; charset=windows-1251", b"\"\xcf\xf0\"", "\"Пр\""),
            ("application/json; charset=gb2312", b"\"\xc4\xe3\xba\xc3\"", "\"你好\""),
            ("application/json; charset=utf-16le", b"{\0}\0", "{}"),
        ] {
            assert_eq!(text(bytes, &typed(content_type)).unwrap(), want, "{content_type}");
        }
    }

    #[test]
    fn what_fits_no_encoding_is_reported_with_its_location_and_what_to_send() {
        let latin = b"\"caf\xe9\"";
        for (headers, body, parts) in [
            (HeaderMap::new(), &latin[..], ["character 4 of the body is not UTF-8;", "charset=iso-8859-1"]),
            (typed("application/json; charset=utf-32"), b"{\0\0\0", ["is unknown", "send the body in UTF-8"]),
            (typed("application/json; charset=gbk"), b"\"\xc4\xe3\xff\"", ["character 2 of", "is not GBK"]),
            (HeaderMap::new(), b"\xff\xfe{\0}", ["character 1 of", "is not UTF-16LE"]),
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
