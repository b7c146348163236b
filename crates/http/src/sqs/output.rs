//! Writes results and errors in both protocols. A result is built as JSON, and a table gives its form in XML.

use std::io;

use hyper::StatusCode;
use hyper::header::{HeaderName, HeaderValue};
use quick_xml::Writer;
use quick_xml::escape::escape;
use quick_xml::events::{BytesDecl, BytesText, Event};
use serde_json::{Value, json};

use crate::http::reply::Reply;

use super::fault::{Fault, Kind};
use super::message::is_allowed;

const JSON: &str = "application/x-amz-json-1.0";
const XML: &str = "text/xml";
const NAMESPACE: &str = "http://queue.amazonaws.com/doc/2012-11-05/";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");

/// XML has no element around a list or a map, and repeats one for each entry: `"QueueUrls": ["a", "b"]` becomes
/// `<QueueUrl>a</QueueUrl><QueueUrl>b</QueueUrl>`.
///
/// The columns are the name in JSON, the repeated element, and the element of a map's key, which is empty for a list.
const FLATTENED: [(&str, &str, &str); 8] = [
    ("Attributes", "Attribute", "Name"),
    ("MessageAttributes", "MessageAttribute", "Name"),
    ("Tags", "Tag", "Key"),
    ("Messages", "Message", ""),
    ("QueueUrls", "QueueUrl", ""),
    ("queueUrls", "QueueUrl", ""),
    ("Failed", "BatchResultErrorEntry", ""),
    ("Results", "ListMessageMoveTasksResultEntry", ""),
];

/// An object without the members that are null or empty, as AWS writes it. AWS leaves out an empty `Failed` too,
/// although its API model requires that member. Only `Successful` and `queueUrls` stay when they are empty.
pub(super) fn object<'a>(members: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    let is_written = |(name, value): &(&str, Value)| match value {
        Value::Null => false,
        Value::Array(items) => !items.is_empty() || ["Successful", "queueUrls"].contains(name),
        Value::Object(members) => !members.is_empty(),
        _ => true,
    };
    members.into_iter().filter(is_written).collect()
}

/// How one request is answered.
pub(super) struct Output {
    pub(super) is_json: bool,
    pub(super) request_id: String,
}

impl Output {
    pub(super) fn result(&self, action: &str, result: Value) -> Reply {
        if self.is_json {
            return self.reply(StatusCode::OK, JSON, json_bytes(&if result.is_null() { json!({}) } else { result }));
        }
        let result = (!result.is_null()).then(|| (format!("{action}Result"), result));
        let members = result.into_iter().chain([("ResponseMetadata".into(), json!({ "RequestId": self.request_id }))]);
        self.reply(StatusCode::OK, XML, document(action, &members.collect()))
    }

    pub(super) fn fault(&self, Fault { kind, message }: &Fault) -> Reply {
        let is_transient = kind.passes();
        let side = if is_transient { "Receiver" } else { "Sender" };
        let reply = if self.is_json {
            let error = json!({ "__type": format!("com.amazonaws.sqs#{}", kind.shape()), "message": message });
            self.reply(kind.status(), JSON, json_bytes(&error))
        } else if *kind == Kind::UnknownOperation {
            self.reply(kind.status(), XML, format!("<{}/>", kind.code()).into())
        } else {
            let error = json!({ "Type": side, "Code": kind.code(), "Message": message, "Detail": "" });
            self.reply(kind.status(), XML, document("Error", &json!({ "Error": error, "RequestId": self.request_id })))
        };
        reply.header(QUERY_ERROR, ascii(&format!("{};{side}", kind.code())))
    }

    fn reply(&self, status: StatusCode, content_type: &'static str, body: Vec<u8>) -> Reply {
        Reply::text(status, content_type, body).header(REQUEST_ID, ascii(&self.request_id)).no_store()
    }
}

fn ascii(text: &str) -> HeaderValue {
    HeaderValue::from_str(text).expect("codes and ids are ASCII")
}

fn json_bytes(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("a value has a JSON form")
}

fn document(action: &str, members: &Value) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new());
    let written = writer.write_event(Event::Decl(BytesDecl::new("1.0", None, None))).and_then(|()| {
        let root = writer.create_element(format!("{action}Response")).with_attribute(("xmlns", NAMESPACE));
        root.write_inner_content(|writer| content(writer, action, members)).map(drop)
    });
    written.expect("memory takes every write");
    writer.into_inner()
}

type Xml = Writer<Vec<u8>>;

fn element(writer: &mut Xml, action: &str, name: &str, value: &Value) -> io::Result<()> {
    if value.as_object().is_some_and(|members| members.is_empty()) {
        return writer.create_element(name).write_empty().map(drop);
    }
    writer.create_element(name).write_inner_content(|writer| content(writer, action, value)).map(drop)
}

fn content(writer: &mut Xml, action: &str, value: &Value) -> io::Result<()> {
    let members = match value {
        Value::Object(members) => members,
        Value::String(string) => return text(writer, string),
        other => return text(writer, &other.to_string()),
    };
    for (name, value) in members {
        match (value, FLATTENED.iter().find(|(json, ..)| json == name)) {
            (Value::Array(items), flattened) => {
                // `Successful` is not in the table, because its element is named after the action.
                let name = flattened.map_or_else(|| format!("{action}ResultEntry"), |(_, item, _)| (*item).to_owned());
                items.iter().try_for_each(|item| element(writer, action, &name, item))?;
            }
            (Value::Object(pairs), Some((_, pair, key))) => {
                for (name, value) in pairs {
                    writer.create_element(*pair).write_inner_content(|writer| {
                        element(writer, action, key, &name.as_str().into())?;
                        element(writer, action, "Value", value)
                    })?;
                }
            }
            _ => element(writer, action, name, value)?,
        }
    }
    Ok(())
}

/// A parser would turn a bare CR into LF. Only errors and the text of native clients have characters that XML forbids.
fn text(writer: &mut Xml, text: &str) -> io::Result<()> {
    let escaped = escape(text).replace('\r', "&#xD;").replace(|character| !is_allowed(character), "\u{fffd}");
    writer.write_event(Event::Text(BytesText::from_escaped(escaped)))
}
