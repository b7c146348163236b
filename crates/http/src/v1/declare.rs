//! The macros that declare bodies and routes. A body is declared over the struct that holds its values, which is mostly
//! one of the protocol, and has one row for each member:
//!
//! | row | meaning |
//! | --- | --- |
//! | `queue: QUEUE` | a required member with this [`Form`](super::form::Form), in the field of the same name |
//! | `hold?: FLAG, "Also…"` | an optional one, with a description. An answer leaves out None, 0, false and `""` |
//! | `count_max = 10: COUNT` | an optional member of a request, and its value if it is absent |
//! | `*prefix: NAME` | the value is not a field of the first parameter, but the parameter of this name |
//! | `… => code` | in a request, stores the value, which has the member's name; in an answer, gives the value |
//! | `..TIMING`, `..TIMING => target` | the members of another body, over the first parameter or over this target |
//!
//! A body expands to one table and one function that is not generic, which keeps the build short.

/// Declares objects in requests: `CONSTANT = NameInOpenApi(parameters) { rows } where RULE;`. Each parameter starts
/// with its default.
macro_rules! requests {
    ($($vis:vis $form:ident = $name:ident($subject:ident: $type:ty $(, $more:ident: $more_type:ty)*)
        { $($rows:tt)* } $(where $rule:expr)?;)*) => {$(
        rows!((requests $subject ($vis $form $name ($subject $(, $more)*) ($type $(, $more_type)*) [$($rule)?])) []
            $($rows)*);
    )*};
    (@const ($vis:vis $form:ident $name:ident $parameters:tt $types:tt [$($rule:expr)?]) $($row:tt)*) => {
        #[allow(unused_parens, clippy::ptr_arg, reason = "a single parameter is no tuple, and may be of any type")]
        $vis const $form: super::form::Asked<$types> = {
            fn read(_input: &mut super::input::Input, $parameters: &mut $types) {
                $(requests!(@read _input $row);)*
            }
            super::form::Asked::new(shape!($name [$($rule)?] $($row)*), read)
        };
    };
    (@read $input:ident (Flattened $name:ident $target:tt [] $form:expr, [] [$($code:expr)?])) => {
        $form.fill($input, &mut first!($($code,)? $target))
    };
    (@read $input:ident ($presence:ident $name:ident $target:tt $default:tt $form:expr, $about:tt [])) => {
        if let Some(value) = requests!(@member $input $name $default $form) {
            $target = value;
        }
    };
    (@read $input:ident ($presence:ident $name:ident $target:tt $default:tt $form:expr, $about:tt [$code:expr])) => {
        if let Some($name) = requests!(@member $input $name $default $form) {
            $code;
        }
    };
    (@member $input:ident $name:ident [$($default:tt)?] $form:expr) => {
        super::form::Reads::read_member(const { $form.codec }, $input, stringify!($name))$(.or(Some($default)))?
    };
}

/// Declares objects in answers: `CONSTANT = NameInOpenApi(parameters) { rows };`.
macro_rules! answers {
    ($($vis:vis $form:ident = $name:ident($subject:ident: $type:ty $(, $more:ident: $more_type:ty)*)
        { $($rows:tt)* };)*) => {$(
        rows!((answers $subject ($vis $form $name ($subject $(, $more)*) ($type $(, $more_type)*))) [] $($rows)*);
    )*};
    (@const ($vis:vis $form:ident $name:ident $parameters:tt $types:tt) $($row:tt)*) => {
        #[allow(unused_parens, clippy::ptr_arg, reason = "a single parameter is no tuple, and may be of any type")]
        $vis const $form: super::form::Shown<$types> = {
            fn write($parameters: &$types, _json: &mut super::json::Json) {
                $(answers!(@write _json $row);)*
            }
            super::form::Shown::new(shape!($name [] $($row)*), write)
        };
    };
    (@write $json:ident (Flattened $name:ident $target:tt [] $form:expr, [] [$($code:expr)?])) => {
        ($form.codec)(&first!($($code,)? $target), $json)
    };
    (@write $json:ident ($presence:ident $name:ident $target:tt [] $form:expr, $about:tt [$($code:expr)?])) => {
        super::form::Writes::write_member(
            const { $form.codec },
            stringify!($name),
            answers!(@if $presence &first!($($code,)? $target)),
            $json,
        )
    };
    (@if Required $value:expr) => { Some($value) };
    (@if Optional $value:expr) => { super::json::Optional::present($value) };
}

/// Brings each row into the form `(presence name target [default] form, [description] [code])`, and hands them back.
macro_rules! rows {
    (($side:ident $subject:ident $head:tt) [$($done:tt)*]) => {
        $side!(@const $head $($done)*);
    };
    (($side:ident $subject:ident $head:tt) $done:tt .. $($rest:tt)*) => {
        rows!(($side $subject $head) $done [Flattened flattened (*$subject) []] $($rest)*);
    };
    ($body:tt $done:tt * $name:ident $($rest:tt)*) => {
        rows!($body $done @$name (*$name) $($rest)*);
    };
    (($side:ident $subject:ident $head:tt) $done:tt $name:ident $($rest:tt)*) => {
        rows!(($side $subject $head) $done @$name ($subject.$name) $($rest)*);
    };
    ($body:tt $done:tt @$name:ident $target:tt : $($rest:tt)*) => {
        rows!($body $done [Required $name $target []] $($rest)*);
    };
    ($body:tt $done:tt @$name:ident $target:tt $(?)? $(= $default:tt)? : $($rest:tt)*) => {
        rows!($body $done [Optional $name $target [$($default)?]] $($rest)*);
    };
    ($body:tt [$($done:tt)*] [$($start:tt)*] $form:expr $(, $about:expr)? $(=> $code:expr)? $(; $($rest:tt)*)?) => {
        rows!($body [$($done)* ($($start)* $form, [$($about)?] [$($code)?])] $($($rest)*)?);
    };
}

macro_rules! shape {
    ($shape:ident [$($rule:expr)?]
        $(($presence:ident $name:ident $target:tt $default:tt $form:expr, [$($about:expr)?] $code:tt))*) => {{
        const SHAPE: super::shape::Shape = super::shape::Shape {
            name: stringify!($shape),
            rows: &[$($form$(.about($about))?.member(stringify!($name), super::shape::Presence::$presence)),*],
            rule: first!($($rule,)? super::shape::Rule::Any),
        };
        super::shape::Kind::Object(&SHAPE)
    }};
}

macro_rules! first {
    ($first:expr $(, $other:expr)?) => {
        $first
    };
}

/// Declares the word for each case of an enum. A new case does not compile until it has its word.
macro_rules! words {
    ($($vis:vis $form:ident = $name:ident($type:ident) { $($case:ident => $word:literal),+ $(,)? };)*) => {$(
        $vis const $form: super::form::Form<super::form::Words<$type>> = super::form::Form::new(
            super::shape::Kind::Choice { name: stringify!($name), words: &[$($word),+] },
            super::form::Words(&[$($type::$case),+], |case| match case { $($type::$case => $word),+ }),
        );
    )*};
}

/// Declares the `ROUTES` of a module. The doc comment of a route is its summary, and it `reads` or `changes`.
///
/// `request` and `answer` declare a body, or name one. `execute` makes the answer's parameters from those of the
/// request. Without it, the request is one command of the protocol, and the answer is that of the node.
macro_rules! routes {
    ($(
        #[doc = $summary:literal]
        $effect:ident $path:literal {
            example: $example:expr,
            request: $request:ident($($parameter:ident $(: $type:ty)?),+) $({ $($asked:tt)* })? $(where $rule:expr)?,
            answer: $answer:ident $(($($signature:tt)*) { $($shown:tt)* })?,
            $(execute: |$caller:ident| $execute:expr,)?
        }
    )*) => {
        pub(super) const ROUTES: &[super::Route] = &[$({
            routes!(@request $request($($parameter $(: $type)?),+) $({ $($asked)* })? $(where $rule)?);
            routes!(@answer $answer $(($($signature)*) { $($shown)* })?);
            super::Route {
                path: $path,
                summary: $summary,
                changes: routes!(@$effect),
                example: $example,
                request: REQUEST.kind,
                response: ANSWER.kind,
                handler: |caller, input| {
                    #[allow(unused_parens, reason = "a single parameter is no tuple")]
                    let ($($parameter),+) = REQUEST.parse(input);
                    Box::pin(async move {
                        let answer = routes!(@execute caller [$($parameter)+] $($caller $execute)?);
                        Ok::<_, super::Failure>(ANSWER.render(&answer, caller.encoding))
                    })
                },
            }
        }),*];
    };
    (@reads) => { false };
    (@changes) => { true };
    (@request $form:ident $parameters:tt) => { use self::$form as REQUEST; };
    (@request $($body:tt)*) => { requests!(REQUEST = $($body)*;); };
    (@answer $form:ident) => { use self::$form as ANSWER; };
    (@answer $($body:tt)*) => { answers!(ANSWER = $($body)*;); };
    (@execute $caller:ident [$command:ident]) => { $caller.ask($command).await? };
    (@execute $caller:ident $parameters:tt $name:ident $execute:expr) => {{
        let $name = $caller;
        $execute
    }};
}
