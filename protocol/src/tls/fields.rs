//! Takes the fields that Trine needs out of an X.509 certificate (RFC 5280, section 4.1).
//!
//! ```text
//!   Certificate     = { body, algorithm, signature }
//!   body            = { [0] version, serial, algorithm, issuer, { begin, end }, subject, key, ..., [3] { extension, ... } }
//!   extension       = { id, critical, bytes }
//! ```
//!
//! It checks no signature: `rustls` does that before anybody trusts a name.

use std::net::IpAddr;

use der::asn1::{AnyRef, GeneralizedTime, ObjectIdentifier, UtcTime};
use der::{Decode, Error, Reader, Result, SliceReader, Tag, TagNumber, Tagged};

const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");
const ALTERNATIVE_NAMES: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.17");
const BASIC_CONSTRAINTS: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.19");
/// The number of a DNS name among the kinds of alternative names.
const DNS_NAME: TagNumber = TagNumber(2);
const IP_ADDRESS: TagNumber = TagNumber(7);

/// The fields, as they stand in the certificate.
#[derive(Debug, Default)]
pub(super) struct Fields<'a> {
    pub(super) issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    pub(super) common_name: &'a str,
    pub(super) dns_names: Vec<&'a str>,
    pub(super) addresses: Vec<IpAddr>,
    /// In seconds since 1970.
    pub(super) begins: u64,
    pub(super) ends: u64,
    pub(super) is_ca: bool,
}

impl<'a> Fields<'a> {
    pub(super) fn read(certificate: &'a [u8]) -> Result<Self> {
        let certificate = AnyRef::from_der(certificate)?;
        let mut body = inside(first(certificate)?)?;
        if Tag::peek(&body)?.is_context_specific() {
            next(&mut body)?;
        }
        let _serial = next(&mut body)?;
        let _algorithm = next(&mut body)?;
        let issuer = next(&mut body)?.value();
        let mut validity = inside(next(&mut body)?)?;
        let mut fields = Self { issuer, begins: time(&mut validity)?, ends: time(&mut validity)?, ..Self::default() };
        let subject = next(&mut body)?;
        fields.subject = subject.value();
        fields.common_name = common_name(subject)?;
        while !body.is_finished() {
            let field = next(&mut body)?;
            if matches!(field.tag(), Tag::ContextSpecific { number: TagNumber(3), .. }) {
                let mut extensions = inside(AnyRef::from_der(field.value())?)?;
                while !extensions.is_finished() {
                    fields.take_extension(next(&mut extensions)?)?;
                }
            }
        }
        Ok(fields)
    }

    fn take_extension(&mut self, extension: AnyRef<'a>) -> Result<()> {
        let mut extension = inside(extension)?;
        let id = ObjectIdentifier::decode(&mut extension)?;
        let mut value = next(&mut extension)?;
        if value.tag() == Tag::Boolean {
            value = next(&mut extension)?;
        }
        match id {
            ALTERNATIVE_NAMES => {
                let mut names = inside(AnyRef::from_der(value.value())?)?;
                while !names.is_finished() {
                    let name = next(&mut names)?;
                    match name.tag() {
                        Tag::ContextSpecific { number: DNS_NAME, .. } => self.dns_names.push(text(name)?),
                        Tag::ContextSpecific { number: IP_ADDRESS, .. } => self.addresses.extend(address(name.value())),
                        _ => {}
                    }
                }
            }
            BASIC_CONSTRAINTS => {
                let mut constraints = inside(AnyRef::from_der(value.value())?)?;
                self.is_ca =
                    Tag::peek(&constraints).is_ok_and(|tag| tag == Tag::Boolean) && bool::decode(&mut constraints)?;
            }
            _ => {}
        }
        Ok(())
    }
}

fn inside(value: AnyRef<'_>) -> Result<SliceReader<'_>> {
    SliceReader::new(value.value())
}

fn next<'a>(reader: &mut SliceReader<'a>) -> Result<AnyRef<'a>> {
    AnyRef::decode(reader)
}

fn first(value: AnyRef<'_>) -> Result<AnyRef<'_>> {
    next(&mut inside(value)?)
}

fn text(value: AnyRef<'_>) -> Result<&str> {
    std::str::from_utf8(value.value()).map_err(|_| Error::from(value.tag().value_error()))
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The first common name of a subject; empty if it has none.
fn common_name(subject: AnyRef<'_>) -> Result<&str> {
    let mut sets = inside(subject)?;
    while !sets.is_finished() {
        let mut attributes = inside(next(&mut sets)?)?;
        while !attributes.is_finished() {
            let mut attribute = inside(next(&mut attributes)?)?;
            if ObjectIdentifier::decode(&mut attribute)? == COMMON_NAME {
                return text(next(&mut attribute)?);
            }
        }
    }
    Ok("")
}

fn time(validity: &mut SliceReader<'_>) -> Result<u64> {
    let since_1970 = match Tag::peek(validity)? {
        Tag::UtcTime => UtcTime::decode(validity)?.to_unix_duration(),
        _ => GeneralizedTime::decode(validity)?.to_unix_duration(),
    };
    Ok(since_1970.as_secs())
}
