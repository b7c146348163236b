//! Reads the crate's structs and enums from its source, because only the source has their doc comments.

use std::path::Path;

use syn::{Attribute, Expr, ExprLit, Fields, GenericArgument, Item, Lit, Meta, PathArguments};

use super::{Case, Content, Definition, Field, Shape, Type};

/// A public type that derives `Deserialize`.
struct Declared {
    /// The top module that has it.
    module: String,
    name: String,
    item: Item,
}

/// All types that can go over the wire.
pub(super) struct Source(Vec<Declared>);

impl Source {
    pub(super) fn read() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        let (mut paths, mut declared) = (vec![root.clone()], Vec::new());
        while let Some(path) = paths.pop() {
            if path.is_dir() {
                paths.extend(std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
                continue;
            }
            let text = std::fs::read_to_string(&path).unwrap_or_default();
            if path.extension().is_none_or(|extension| extension != "rs") || !text.contains("Serialize") {
                continue;
            }
            let top = Path::new(path.strip_prefix(&root).unwrap().iter().next().unwrap());
            let module = top.file_stem().unwrap().to_str().unwrap();
            for item in syn::parse_file(&text).unwrap().items {
                let (name, attributes, visibility) = match &item {
                    Item::Struct(item) => (item.ident.to_string(), &item.attrs, &item.vis),
                    Item::Enum(item) => (item.ident.to_string(), &item.attrs, &item.vis),
                    _ => continue,
                };
                let is_sent = arguments(attributes, "derive").iter().any(|derive| derive.ends_with("Deserialize"));
                if is_sent && matches!(visibility, syn::Visibility::Public(_)) {
                    declared.push(Declared { module: module.into(), name, item });
                }
            }
        }
        Self(declared)
    }

    /// The type that a name means in a module: the module's own, or else the only one of that name.
    fn find(&self, module: &str, name: &str) -> &Declared {
        let named: Vec<&Declared> = self.0.iter().filter(|declared| declared.name == name).collect();
        let own = named.iter().copied().find(|declared| declared.module == module);
        own.or_else(|| (named.len() == 1).then(|| named[0]))
            .unwrap_or_else(|| panic!("{module} uses {name}, and {} public types of that name are sent", named.len()))
    }

    pub(super) fn definition(&self, module: &str, name: &str) -> Definition {
        let Declared { module, item, .. } = self.find(module, name);
        let (attributes, shape) = match item {
            Item::Struct(item) => (&item.attrs, Shape::Fields(self.fields(module, &item.fields))),
            Item::Enum(item) => {
                (&item.attrs, Shape::Cases(item.variants.iter().map(|variant| self.case(module, variant)).collect()))
            }
            _ => unreachable!("only structs and enums are kept"),
        };
        assert!(arguments(attributes, "serde").is_empty(), "the schema knows no serde attribute of a type: {name}");
        Definition { name: name.into(), module: module.clone(), doc: doc(attributes), shape }
    }

    fn case(&self, module: &str, variant: &syn::Variant) -> Case {
        let name = variant.ident.to_string();
        assert!(arguments(&variant.attrs, "serde").is_empty(), "the schema knows no serde attribute of a case: {name}");
        let content = match &variant.fields {
            Fields::Unit => None,
            Fields::Unnamed(values) if values.unnamed.len() == 1 => {
                Some(Content::Value(self.type_of(module, &values.unnamed[0].ty)))
            }
            fields => Some(Content::Fields(self.fields(module, fields))),
        };
        Case { name, doc: doc(&variant.attrs).replace('\n', " "), content }
    }

    fn fields(&self, module: &str, fields: &Fields) -> Vec<Field> {
        let field = |field: &syn::Field| {
            let name = field.ident.as_ref().expect("the fields of a message have names").to_string();
            let (mut default, mut left_out_if_empty) = (None, false);
            let kind = self.type_of(module, &field.ty);
            for argument in arguments(&field.attrs, "serde") {
                match argument.as_str() {
                    "default" => default = Some(self.default_of(&kind)),
                    skip if skip.starts_with("skip_serializing_if") => left_out_if_empty = true,
                    // It reads the same forms as `Bytes`.
                    sliced if sliced.ends_with("::codec::sliced\"") => {}
                    other => panic!("the schema does not know the serde attribute `{other}` of {name}"),
                }
            }
            Field { name, kind, default, left_out_if_empty, doc: doc(&field.attrs).replace('\n', " ") }
        };
        let is_sent = |field: &&syn::Field| arguments(&field.attrs, "serde") != ["skip"];
        fields.iter().filter(is_sent).map(field).collect()
    }

    fn type_of(&self, module: &str, written: &syn::Type) -> Type {
        let syn::Type::Path(path) = written else { panic!("a message of {module} has a type without a name") };
        let last = path.path.segments.last().unwrap();
        let argument = |index: usize| match &last.arguments {
            PathArguments::AngleBracketed(arguments) => match &arguments.args[index] {
                GenericArgument::Type(inner) => Box::new(self.type_of(module, inner)),
                _ => panic!("an argument of {} is no type", last.ident),
            },
            _ => panic!("{} has no arguments", last.ident),
        };
        match last.ident.to_string().as_str() {
            scalar @ ("u8" | "u16" | "u32" | "u64" | "i64" | "bool") => Type::Scalar(scalar.into()),
            "ErrorCode" => Type::Scalar("u16".into()),
            "String" | "Magic" => Type::Scalar("text".into()),
            "Bytes" => Type::Scalar("bytes".into()),
            "Box" => *argument(0),
            "Option" => Type::Optional { optional: argument(0) },
            "Vec" => Type::List { list: argument(0) },
            "Result" => Type::Result { ok: argument(0), err: argument(1) },
            name => Type::Named { name: name.into(), module: self.find(module, name).module.clone() },
        }
    }

    fn default_of(&self, kind: &Type) -> String {
        match kind {
            Type::Scalar(scalar) if scalar == "bool" => "false".into(),
            Type::Scalar(scalar) if scalar != "text" && scalar != "bytes" => "0".into(),
            Type::Optional { .. } => "nil".into(),
            Type::Named { name, module } => {
                let Item::Enum(item) = &self.find(module, name).item else { return "empty".into() };
                let mut cases = item.variants.iter();
                let case = cases.find(|case| case.attrs.iter().any(|attribute| attribute.path().is_ident("default")));
                case.unwrap_or_else(|| panic!("{name} has no case with #[default]")).ident.to_string()
            }
            _ => "empty".into(),
        }
    }
}

/// The arguments of all attributes with this name, such as `default` in `#[serde(default)]`.
fn arguments(attributes: &[Attribute], name: &str) -> Vec<String> {
    let mut found = Vec::new();
    for attribute in attributes {
        if let Meta::List(list) = &attribute.meta
            && list.path.is_ident(name)
        {
            found.extend(list.tokens.to_string().split(',').map(|argument| argument.trim().to_string()));
        }
    }
    found
}

/// The doc comment. Its links lose their modules: `crate::queue::Delivery::id` becomes `Delivery.id`.
fn doc(attributes: &[Attribute]) -> String {
    let line = |attribute: &Attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) => Some(line.value().trim().to_string()),
            _ => None,
        },
        _ => None,
    };
    let text = attributes.iter().filter_map(line).collect::<Vec<_>>().join("\n");
    with_links(&text, |target| {
        let path: Vec<&str> = target.split("::").skip_while(|part| part.starts_with(char::is_lowercase)).collect();
        assert!(!path.is_empty(), "the link to {target} means nothing in the contract");
        format!("[`{}`]", path.join("."))
    })
}

/// Replaces each link in the style of rustdoc by the text that `replace` makes of its target.
pub(crate) fn with_links(text: &str, replace: impl Fn(&str) -> String) -> String {
    let mut parts = text.split("[`");
    let mut replaced = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let (target, rest) = part.split_once("`]").unwrap_or_else(|| panic!("a link does not end: {text}"));
        replaced += &replace(target);
        replaced += rest;
    }
    replaced
}
