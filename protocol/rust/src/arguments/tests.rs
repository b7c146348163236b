use std::fmt::Debug;

use serde_json::{Value, json};

use super::*;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Greeting {
    name: String,
    times: Option<u32>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Letter {
    greeting: Option<Greeting>,
}

fn ann(times: Option<u32>) -> Greeting {
    Greeting { name: "Ann".into(), times }
}

fn body(args: Value, kwargs: Value) -> Body {
    Body::read(json!({"task": "t", "args": args, "kwargs": kwargs}).to_string().as_bytes()).unwrap()
}

fn unpack<A: DeserializeOwned>(args: Value, kwargs: Value) -> Result<A, Misfit> {
    body(args, kwargs).unpack(false)
}

fn unknown<A>(name: &str) -> Result<A, Misfit> {
    Err(Misfit::UnknownField(name.into()))
}

#[track_caller]
fn travels_as<A: Serialize + DeserializeOwned + PartialEq + Debug>(arguments: A, members: &str) {
    let packed = pack("t", &arguments).unwrap();
    assert_eq!(String::from_utf8_lossy(&packed), format!(r#"{{"task":"t",{members}}}"#));
    assert_eq!(Body::read(&packed).unwrap().unpack(false), Ok(arguments));
}

#[test]
fn a_struct_goes_by_name_a_tuple_by_position_and_all_else_as_one_argument() {
    travels_as(ann(Some(2)), r#""args":[],"kwargs":{"name":"Ann","times":2}"#);
    travels_as(("Ann".to_owned(), 2), r#""args":["Ann",2],"kwargs":{}"#);
    travels_as((vec![1],), r#""args":[[1]],"kwargs":{}"#);
    travels_as((), r#""args":[],"kwargs":{}"#);
    travels_as(vec![1, 2], r#""args":[[1,2]],"kwargs":{}"#);
    travels_as(BTreeMap::<String, u8>::new(), r#""args":[{}],"kwargs":{}"#);
    travels_as(None::<u8>, r#""args":[null],"kwargs":{}"#);
    travels_as(json!({"a": 1}), r#""args":[{"a":1}],"kwargs":{}"#);
    travels_as(u128::MAX, &format!(r#""args":[{}],"kwargs":{{}}"#, u128::MAX));
}

#[test]
fn the_forms_of_other_languages_are_read() {
    assert_eq!(unpack(json!(["Ann"]), json!({"times": 2})), Ok(ann(Some(2))));
    assert_eq!(unpack(json!(["Ann", 2]), json!({})), Ok(ann(Some(2))));
    assert_eq!(unpack(json!(["Ann"]), json!({})), Ok(ann(None)));
    assert_eq!(unpack(json!([{"name": "Ann"}]), json!({})), Ok(ann(None)));
    assert_eq!(unpack(json!([{"name": "Ann"}]), json!({})), Ok(Letter { greeting: Some(ann(None)) }));
    assert_eq!(unpack(json!([[1, 2]]), json!({})), Ok((1, 2)));
    assert_eq!(unpack(json!([]), json!({"n": 7})), Ok(7));
    assert_eq!(unpack(json!([]), json!({"n": 7})), Ok(BTreeMap::from([("n".to_owned(), 7)])));
    assert_eq!(unpack(json!([null]), json!({})), Ok(()));
    assert_eq!(Body::read(br#"{"task":"t"}"#).unwrap().unpack(false), Ok(()));
}

#[test]
fn an_alias_does_not_shift_the_positions() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Renamed {
        #[serde(alias = "old")]
        first: u8,
        second: u8,
    }
    assert_eq!(unpack(json!([1, 2]), json!({})), Ok(Renamed { first: 1, second: 2 }));
    assert_eq!(unpack::<Renamed>(json!([1, 2, 3]), json!({})), Err(Misfit::ExtraArgument(2)));
}

#[test]
fn an_unknown_field_is_found_at_any_depth_unless_it_is_to_be_ignored() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Closed {}

    let newer = json!({"name": "Ann", "loud": true});
    assert_eq!(unpack::<Greeting>(json!([]), newer.clone()), unknown("loud"));
    assert_eq!(unpack::<Greeting>(json!([newer]), json!({})), unknown("loud"));
    assert_eq!(unpack::<Greeting>(json!([]), json!({"renamed": "Ann"})), unknown("renamed"));
    assert_eq!(unpack::<Letter>(json!([]), json!({"greeting": newer})), unknown("loud"));
    assert_eq!(unpack::<Vec<Greeting>>(json!([[newer]]), json!({})), unknown("loud"));
    assert_eq!(unpack::<Closed>(json!([]), json!({"loud": true})), unknown("loud"));
    assert_eq!(unpack::<()>(json!([]), json!({"loud": true})), unknown("loud"));
    assert_eq!(unpack::<u8>(json!([1]), json!({"loud": true})), unknown("loud"));

    assert_eq!(body(json!([]), newer).unpack(true), Ok(ann(None)));
    assert_eq!(body(json!([]), json!({"loud": true})).unpack(true), Ok(()));
    assert_eq!(body(json!([1]), json!({"loud": true})).unpack(true), Ok(1));
    assert_eq!(body(json!([1, 2]), json!({"loud": true})).unpack(true), Ok((1, 2)));
}

#[test]
fn a_type_that_serde_buffers_can_deny_unknown_fields() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Flat {
        #[serde(flatten)]
        greeting: Greeting,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind", deny_unknown_fields)]
    enum Tagged {
        Mail { name: String },
    }
    assert_eq!(unpack(json!([]), json!({"name": "Ann"})), Ok(Flat { greeting: ann(None) }));
    assert_eq!(unpack::<Flat>(json!([]), json!({"name": "Ann", "loud": true})), unknown("loud"));
    assert_eq!(unpack::<Tagged>(json!([{"kind": "Mail", "name": "Ann", "loud": true}]), json!({})), unknown("loud"));
}

#[test]
fn an_extra_argument_is_named_by_its_position_and_never_ignored() {
    use Misfit::ExtraArgument;
    assert_eq!(body(json!(["Ann", 2, 3, 4]), json!({})).unpack::<Greeting>(true), Err(ExtraArgument(2)));
    assert_eq!(unpack::<Greeting>(json!([{"name": "Ann"}, 2]), json!({})), Err(ExtraArgument(1)));
    assert_eq!(unpack::<(u8, u8)>(json!([1, 2, 3]), json!({})), Err(ExtraArgument(2)));
    assert_eq!(unpack::<()>(json!([1]), json!({})), Err(ExtraArgument(0)));
    assert_eq!(unpack::<u8>(json!([1, 2]), json!({})), Err(ExtraArgument(1)));
    assert_eq!(unpack::<u8>(json!([]), json!({"n": 1, "loud": true})), Err(ExtraArgument(1)));
}

#[test]
fn an_unknown_variant_is_found_in_every_form() {
    #[derive(Debug, PartialEq, Deserialize)]
    enum Colour {
        Red,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Red,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Paint {
        colour: Colour,
    }
    let misfits = [
        unpack::<Colour>(json!(["Teal"]), json!({})).err(),
        unpack::<Tagged>(json!([{"kind": "Teal"}]), json!({})).err(),
        unpack::<(Colour,)>(json!(["Teal"]), json!({})).err(),
        unpack::<(u8, Colour)>(json!([[1, "Teal"]]), json!({})).err(),
        unpack::<Paint>(json!([{"Teal": 1}]), json!({})).err(),
        body(json!([]), json!({"colour": "Teal"})).unpack::<Paint>(true).err(),
    ];
    for (form, misfit) in misfits.into_iter().enumerate() {
        assert_eq!(misfit, Some(Misfit::UnknownVariant("Teal".into())), "form {form}");
    }
}

#[test]
fn arguments_that_are_wrong_in_another_way_are_invalid() {
    let wrong = [
        (json!([]), json!({})),
        (json!([7]), json!({})),
        (json!(["Ann", "twice"]), json!({})),
        (json!(["Ann"]), json!({"name": "Bob"})),
    ];
    for (args, kwargs) in wrong {
        let unpacked = unpack::<Greeting>(args.clone(), kwargs);
        assert!(matches!(unpacked, Err(Misfit::Invalid(_))), "{args}: {unpacked:?}");
    }
    assert!(matches!(unpack::<(u8, u8, u8)>(json!([1, 2]), json!({})), Err(Misfit::Invalid(_))));
}

#[test]
fn a_message_without_a_name_is_no_task() {
    for message in [&b"text"[..], b"\xff", b"{}", br#"["t"]"#, br#"{"task":""}"#, br#"{"task":"t","args":1}"#] {
        assert!(Body::read(message).is_none(), "{}", String::from_utf8_lossy(message));
    }
}
