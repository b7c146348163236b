//! Reads and checks AWS's Signature Version 4, from the `Authorization` header or from the query string.
//!
//! The crate `aws-sigv4` only signs, and would bring the SDK's runtime.
//!
//! # Invariants
//! - A signature covers all that decides what a request does: method, host, path, query, target and body.
//!
//! # Caveats
//! - Whoever sees a signed request can send it again until it expires, as on AWS.

use hmac::{Hmac, KeyInit, Mac};
use hyper::http::request::Parts;
use jiff::civil::{DateTime, date};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use sha2::{Digest, Sha256};

use super::exchange::{TARGET, header};
use super::fault::{Fault, Kind};

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const TIME: &str = "%Y%m%dT%H%M%SZ";
const IN_QUERY: &str = "X-Amz-Signature";
/// By how much the clock of a client may differ, as on AWS.
const SKEW_SECONDS_MAX: i64 = 15 * 60;
/// The longest life of a presigned URL, as on AWS.
const EXPIRES_SECONDS_MAX: i64 = 7 * 86_400;
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// What a request says of its signature.
pub(super) struct Signature {
    /// `KEY/DAY/REGION/SERVICE/aws4_request`.
    credential: String,
    /// The names of the signed headers, with semicolons between.
    headers: String,
    time: String,
    expires: Option<String>,
    digits: String,
}

impl Signature {
    /// None for a request that is not signed.
    pub(super) fn read(head: &Parts) -> Option<Result<Self, Fault>> {
        let read = match head.headers.get("authorization") {
            Some(value) => Self::in_header(head, value.to_str().unwrap_or_default()),
            None if pairs(head).any(|(name, _)| name == IN_QUERY) => Self::in_query(head),
            None => return None,
        };
        Some(read.ok_or_else(|| {
            Kind::Incomplete
                .of(format!("expected {ALGORITHM} with Credential, SignedHeaders, Signature, and X-Amz-Date or Date"))
        }))
    }

    fn in_header(head: &Parts, value: &str) -> Option<Self> {
        let fields = value.strip_prefix(ALGORITHM)?;
        let field = |name: &str| fields.split([',', ' ']).find_map(|field| field.strip_prefix(name)).map(str::to_owned);
        Some(Self {
            credential: field("Credential=")?,
            headers: field("SignedHeaders=")?,
            time: header(head, "x-amz-date").map(str::to_owned).or_else(|| header(head, "date").map(time_of_date))?,
            expires: None,
            digits: field("Signature=")?,
        })
    }

    fn in_query(head: &Parts) -> Option<Self> {
        let field = |name: &str| String::from_utf8(decode(pairs(head).find(|pair| pair.0 == name)?.1)).ok();
        field("X-Amz-Algorithm").filter(|algorithm| algorithm == ALGORITHM)?;
        Some(Self {
            credential: field("X-Amz-Credential")?,
            headers: field("X-Amz-SignedHeaders")?,
            time: field("X-Amz-Date")?,
            expires: field("X-Amz-Expires"),
            digits: field(IN_QUERY)?,
        })
    }

    /// The id of the access key.
    pub(super) fn key(&self) -> &str {
        self.credential.split('/').next().unwrap_or_default()
    }

    pub(super) fn region(&self) -> &str {
        self.credential.split('/').nth(2).unwrap_or_default()
    }

    /// Checks that the owner of the secret has signed this request, and not too long ago.
    pub(super) fn check(&self, head: &Parts, body: &[u8], secret: &str, now_seconds: u64) -> Result<(), String> {
        self.check_time(now_seconds)?;
        let scope = format!("{:.8}/{}/sqs/aws4_request", self.time, self.region());
        if self.credential.split_once('/').is_none_or(|(_, given)| given != scope) {
            return Err("expected the credential KEY/DAY/REGION/sqs/aws4_request, with the day of X-Amz-Date".into());
        }
        let mut names: Vec<_> = self.headers.split(';').map(str::to_ascii_lowercase).collect();
        // Without duplicates, or a short list could make the node copy one long header thousands of times.
        names.sort_unstable();
        names.dedup();
        let is_signed = |name: &str| names.iter().any(|signed| signed == name);
        if !is_signed("host") || (head.headers.contains_key(TARGET) && !is_signed(TARGET)) {
            return Err(format!("SignedHeaders has to name host, and {TARGET} if the request has it"));
        }
        let request = hex::encode(Sha256::digest(canonical(head, &names, body)));
        let text = format!("{ALGORITHM}\n{}\n{scope}\n{request}", self.time);
        let derive = |key: Vec<u8>, part| mac(&key, part).finalize().into_bytes().to_vec();
        let key = scope.split('/').fold(format!("AWS4{secret}").into_bytes(), derive);
        let given = hex::decode(&self.digits);
        // This compares in constant time.
        mac(&key, &text).verify_slice(&given.unwrap_or_default()).map_err(|_| {
            let host = header(head, "host").unwrap_or_default();
            format!("the signature does not match: the secret is wrong, or a proxy has changed the request. Its Host is {host:.260}")
        })
    }

    fn check_time(&self, now_seconds: u64) -> Result<(), String> {
        let time = DateTime::strptime(TIME, &self.time);
        let time = time.map_err(|_| "expected an X-Amz-Date such as 20260102T030405Z")?;
        let age = now_seconds as i64 - time.duration_since(date(1970, 1, 1).into()).as_secs();
        let life = self.expires.as_ref().map_or(Some(SKEW_SECONDS_MAX), |seconds| seconds.parse().ok());
        // SDKs know the first words of the last two errors, and correct their clocks.
        match life.filter(|life| (0..=EXPIRES_SECONDS_MAX).contains(life)) {
            None => Err(format!("expected an X-Amz-Expires of at most {EXPIRES_SECONDS_MAX} seconds")),
            Some(life) if age > life => {
                Err(format!("Signature expired: it lasts {life} s, and is {age} s old by this node's clock"))
            }
            Some(_) if -age > SKEW_SECONDS_MAX => {
                Err(format!("Signature not yet current: it is {} s ahead of this node's clock", -age))
            }
            Some(_) => Ok(()),
        }
    }
}

/// The header `Date` in the form that is signed. Clients write that form, or the one of HTTP.
fn time_of_date(date: &str) -> String {
    let of_http = DateTime::strptime("%a, %d %b %Y %H:%M:%S GMT", date);
    of_http.map_or_else(|_| date.to_owned(), |time| time.strftime(TIME).to_string())
}

fn mac(key: &[u8], text: &str) -> Hmac<Sha256> {
    Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length").chain_update(text)
}

fn pairs(head: &Parts) -> impl Iterator<Item = (&str, &str)> {
    let pairs = head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    percent_encode(bytes.as_ref(), RESERVED).to_string()
}

/// The form of a request that its sender signs. The path is encoded a second time, and loses its empty segments.
fn canonical(head: &Parts, names: &[String], body: &[u8]) -> Vec<u8> {
    let mut path: Vec<_> = head.uri.path().bytes().collect();
    path.dedup_by(|one, other| [*one, *other] == *b"//");
    let path = path.split(|byte| *byte == b'/').map(encode).collect::<Vec<_>>().join("/");
    let signed = pairs(head).filter(|(name, _)| *name != IN_QUERY);
    let mut query: Vec<_> = signed.map(|(name, value)| [name, value].map(|text| encode(decode(text)))).collect();
    query.sort_unstable();
    let query = query.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&");
    let mut request = format!("{}\n{path}\n{query}\n", head.method).into_bytes();
    for name in names {
        let values = head.headers.get_all(name).iter().map(|value| {
            value
                .as_bytes()
                .split(u8::is_ascii_whitespace)
                .filter(|word| !word.is_empty())
                .collect::<Vec<_>>()
                .join(&b' ')
        });
        request.extend([name.as_bytes(), b":", &values.collect::<Vec<_>>().join(&b','), b"\n"].concat());
    }
    request.extend(format!("\n{}\n{}", names.join(";"), hex::encode(Sha256::digest(body))).bytes());
    request
}

#[cfg(test)]
mod tests {
    use trine_testkit::samples::{PRESIGNED, SIGNED, SIGNED_AT_SECONDS};

    use super::*;
    use crate::http::dispatch::split;

    fn check(request: &str, secret: &str, age: i64) -> Result<(), String> {
        let (head, body) = split(request.as_bytes()).unwrap();
        let signature = Signature::read(&head).unwrap().map_err(|fault| fault.message)?;
        signature.check(&head, body, secret, SIGNED_AT_SECONDS.saturating_add_signed(age))
    }

    #[test]
    fn a_signature_of_botocore_counts_with_its_secret_and_in_its_time() {
        for (request, life) in [
            (SIGNED, 900),
            (&SIGNED.replace(", ", ","), 900),
            (PRESIGNED, 3_600),
            (&PRESIGNED.replace("B6%20", "b6+"), 3_600),
        ] {
            assert_eq!([check(request, "sesame", -900), check(request, "sesame", life)], [Ok(()), Ok(())]);
            for (secret, age, words) in
                [("barley", 0, "not match"), ("sesame", -901, "not yet"), ("sesame", life + 1, "expired")]
            {
                assert!(check(request, secret, age).unwrap_err().contains(words), "{words}: {request}");
            }
        }
    }

    #[test]
    fn a_signature_may_be_dated_by_date() {
        for date in ["20260102T030405Z", "Fri, 02 Jan 2026 03:04:05 GMT"] {
            let fields = "Credential=K/20260102/r/sqs/aws4_request, SignedHeaders=date;host, Signature=00";
            let request = format!("POST /\nhost: h\ndate: {date}\nauthorization: {ALGORITHM} {fields}\n\n");
            assert_eq!(
                Signature::read(&split(request.as_bytes()).unwrap().0).unwrap().unwrap().time,
                "20260102T030405Z"
            );
            assert!(check(&request, "sesame", 901).unwrap_err().contains("expired"));
        }
    }

    #[test]
    fn no_part_of_a_signed_request_can_be_changed() {
        for (request, part, other, words) in [
            (SIGNED, "POST", "GET", "not match"),
            (SIGNED, "POST /", "POST /q", "not match"),
            (SIGNED, "9324", "9325", "Host is localhost:9325"),
            (SIGNED, "ListQueues", "PurgeQueue", "not match"),
            (SIGNED, "\nhost", "\nx-amz-target: AmazonSQS.PurgeQueue\nhost", "not match"),
            (SIGNED, "{}", "{ }", "not match"),
            (SIGNED, "a78d", "", "not match"),
            (SIGNED, "host;", "", "has to name host"),
            (SIGNED, "/sqs/", "/s3/", "REGION/sqs"),
            (SIGNED, "T03", "T33", "X-Amz-Date such as"),
            (SIGNED, "AWS4-HMAC-SHA256", "Bearer", "expected AWS4"),
            (PRESIGNED, "SendMessage", "PurgeQueue", "not match"),
            (PRESIGNED, "\n\n", "\n\nAction=PurgeQueue", "not match"),
            (PRESIGNED, "\nhost", "\nx-amz-target: AmazonSQS.PurgeQueue\nhost", "and x-amz-target"),
            (PRESIGNED, "=3600", "=3601", "not match"),
            (PRESIGNED, "=3600", "=604801", "at most"),
        ] {
            let why = check(&request.replace(part, other), "sesame", 0).unwrap_err();
            assert!(why.contains(words), "{part} to {other}: {why}");
        }
    }
}
