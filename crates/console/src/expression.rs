//! Filters records by a CEL expression, such as `value.total > 100 && key.startsWith("eu-")`.
//!
//! Evaluation time is bounded. Nested loops are rejected, and variable lookups fail once an
//! evaluation has passed its deadline.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cel::common::ast::{CallExpr, EntryExpr, Expr, IdedExpr};
use cel::common::value::{CowVal, Val};
use cel::context::VariableResolver;
use cel::{Context, Env, ExecutionError, Program, Value};
use drave_client::Record;

use crate::limits::{CONSOLE_EXPRESSION_BYTES_MAX, CONSOLE_EXPRESSION_VALUE_BYTES_MAX};

/// The variables that an expression can use.
const NAMES: [&str; 6] = [
    "key",
    "value",
    "headers",
    "partition",
    "offset",
    "timestamp",
];

pub(crate) struct Expression {
    env: Arc<Env>,
    program: Program,
    /// The variables that this expression uses.
    names: Vec<&'static str>,
}

/// Maximum length of an error, which may quote a record.
const REASON_CHARS_MAX: usize = 200;
/// Time limit for evaluating one record.
const EACH: Duration = Duration::from_millis(200);

/// The variables of one record.
struct Variables {
    known: Vec<(&'static str, Box<dyn Val>)>,
    until: Instant,
    is_late: AtomicBool,
}

impl VariableResolver for Variables {
    fn resolve<'b>(&'b self, variable: &str) -> Option<CowVal<'b, 'b>> {
        let mut known = self.known.iter();
        let (_, value) = known.find(|(name, _)| *name == variable)?;
        if Instant::now() >= self.until {
            self.is_late.store(true, Ordering::Relaxed);
            return None;
        }
        Some(CowVal::Borrowed(&**value))
    }
}

impl Expression {
    /// Compiles and checks an expression. The error is a message for the user.
    pub(crate) fn parse(text: &str) -> Result<Expression, String> {
        if text.len() > CONSOLE_EXPRESSION_BYTES_MAX {
            return Err(format!(
                "the length exceeds the limit of {CONSOLE_EXPRESSION_BYTES_MAX} bytes"
            ));
        }
        let env = Arc::new(Env::stdlib());
        let program = env.compile(text).map_err(|error| error.to_string())?;
        check(&env, program.expression(), None)?;
        let named = program.references();
        let named = named.variables();
        // Loops have internal variables, whose names begin with @.
        let own = own_names(program.expression());
        let is_known = |name: &&&str| {
            NAMES.contains(name) || name.starts_with('@') || own.iter().any(|own| own == *name)
        };
        if let Some(unknown) = named.iter().find(|name| !is_known(name)) {
            let known = NAMES.join(", ");
            return Err(format!(
                "unknown variable {unknown}; the variables are {known}"
            ));
        }
        let names = NAMES.into_iter().filter(|name| named.contains(name));
        Ok(Expression {
            env,
            names: names.collect(),
            program,
        })
    }

    /// Whether the expression refers to this variable.
    pub(crate) fn names(&self, variable: &str) -> bool {
        self.names.contains(&variable)
    }

    /// Whether a record matches. A missing field or a field of another type does not match. `key`
    /// and `value` are the decoded contents. Fails if the expression cannot be evaluated.
    pub(crate) fn passes(
        &self,
        record: &Record,
        partition: i32,
        (key, value): (Option<&Bytes>, Option<&Bytes>),
    ) -> Result<bool, String> {
        let headers = record.headers.iter().filter(|_| self.names("headers"));
        let named = [("key", key), ("value", value)].into_iter();
        let named = named.filter(|(name, _)| self.names(name)).map(|(_, it)| it);
        let mut contents = named.chain(headers.map(|(_, it)| it.as_ref())).flatten();
        if contents.any(|it| it.len() > CONSOLE_EXPRESSION_VALUE_BYTES_MAX) {
            return Err("the record is too large for an expression".to_owned());
        }
        let variable = |name: &&'static str| {
            let value = match *name {
                "key" => label(key),
                "value" => content(value),
                "headers" => {
                    let headers = record.headers.iter();
                    let headers = headers.map(|(name, it)| (name.clone(), label(it.as_ref())));
                    Value::from(headers.collect::<HashMap<String, Value>>())
                }
                "partition" => Value::Int(partition.into()),
                "offset" => Value::Int(record.offset),
                _ => Value::Int(record.timestamp),
            };
            Some((*name, value.try_into().ok()?))
        };
        let Some(known) = self.names.iter().map(variable).collect() else {
            return Ok(false);
        };
        let variables = Variables {
            known,
            until: Instant::now() + EACH,
            is_late: AtomicBool::new(false),
        };
        let mut context = Context::with_env(self.env.clone());
        context.set_variable_resolver(&variables);
        let outcome = self.program.execute(&context);
        if variables.is_late.load(Ordering::Relaxed) {
            return Err("the expression took too long on this record".to_owned());
        }
        match outcome {
            Ok(Value::Bool(fits)) => Ok(fits),
            Ok(_) => Err("the expression does not return a boolean: add a comparison".to_owned()),
            // Without an error, a mistyped pattern would look like a search with no matches.
            Err(
                error @ (ExecutionError::UndeclaredReference(_)
                | ExecutionError::FunctionError { .. }
                | ExecutionError::UnsupportedBinaryOperator(..)),
            ) => Err(error.to_string().chars().take(REASON_CHARS_MAX).collect()),
            Err(_) => Ok(false),
        }
    }
}

/// Converts a key or header like [`content`], except that `12` and `true` remain strings.
fn label(bytes: Option<&Bytes>) -> Value {
    let text = bytes.and_then(|bytes| std::str::from_utf8(bytes).ok());
    match text {
        Some(text) if !text.trim_start().starts_with(['{', '[', '"']) => Value::from(text),
        _ => content(bytes),
    }
}

/// Converts JSON to its value, other text to a string, and anything else to bytes.
fn content(bytes: Option<&Bytes>) -> Value {
    let Some(bytes) = bytes else {
        return Value::Null;
    };
    if let Ok(json) = serde_json::from_slice(bytes) {
        return of_json(json);
    }
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => Value::from(bytes.to_vec()),
    }
}

fn of_json(json: serde_json::Value) -> Value {
    match json {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::Bool(is) => Value::Bool(is),
        serde_json::Value::Number(number) => match number.as_i64() {
            Some(number) => Value::Int(number),
            None => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        serde_json::Value::String(text) => Value::from(text),
        serde_json::Value::Array(items) => {
            Value::from(items.into_iter().map(of_json).collect::<Vec<Value>>())
        }
        serde_json::Value::Object(fields) => {
            let fields = fields.into_iter().map(|(name, it)| (name, of_json(it)));
            Value::from(fields.collect::<HashMap<String, Value>>())
        }
    }
}

/// Returns the subexpressions, except the ones that a loop evaluates for each item.
fn parts(expression: &IdedExpr) -> Vec<&IdedExpr> {
    match &expression.expr {
        Expr::Call(call) => call
            .target
            .as_deref()
            .into_iter()
            .chain(&call.args)
            .collect(),
        Expr::Comprehension(it) => vec![&it.iter_range, &it.accu_init],
        Expr::List(list) => list.elements.iter().collect(),
        Expr::Select(select) => vec![&*select.operand],
        Expr::Map(map) => {
            let entries = map.entries.iter();
            let parts = entries.flat_map(|entry| match &entry.expr {
                EntryExpr::MapEntry(entry) => vec![&entry.key, &entry.value],
                EntryExpr::StructField(field) => vec![&field.value],
            });
            parts.collect()
        }
        _ => Vec::new(),
    }
}

/// Rejects a call that no record can satisfy. During an evaluation, it would fail like a field of
/// another type, so the search would seem to have no matches.
fn check_call(env: &Env, call: &CallExpr) -> Result<(), String> {
    let name = &call.func_name;
    let is_operator = !name.starts_with(char::is_alphabetic);
    if is_operator {
        return Ok(());
    }
    let is_method = call.target.is_some();
    // The receiver of a method is its first argument.
    let count = call.args.len() + usize::from(is_method);
    let mut overloads = env.function(name).into_iter().flat_map(|it| it.overloads());
    if overloads.any(|it| it.is_member_function() == is_method && it.arg_types().len() == count) {
        return Ok(());
    }
    let kind = if is_method { "method" } else { "function" };
    let arguments = drave_admin::inspect::plural::count(call.args.len(), "argument");
    Err(format!("there is no {kind} {name} with {arguments}"))
}

/// Rejects invalid calls, and constructs that could use much time or memory: nested loops, regexes
/// in a loop, and lists that copy values in a loop. `item` is the variable of the enclosing loop.
fn check(env: &Env, expression: &IdedExpr, item: Option<&str>) -> Result<(), String> {
    match &expression.expr {
        Expr::Comprehension(it) => {
            if item.is_some() {
                return Err("loops cannot be nested".to_owned());
            }
            for each in [&it.loop_cond, &it.loop_step, &it.result] {
                check(env, each, Some(&it.iter_var))?;
            }
        }
        Expr::Call(call) if item.is_some() && call.func_name == "matches" => {
            return Err("matches can't be used in a loop".to_owned());
        }
        Expr::Call(call) => check_call(env, call)?,
        Expr::List(list) => {
            let is_small = |part: &IdedExpr| match &part.expr {
                Expr::Literal(_) => true,
                Expr::Ident(name) => Some(&**name) == item,
                _ => false,
            };
            if item.is_some() && !list.elements.iter().all(is_small) {
                return Err("loops cannot build lists: use exists, all or filter".to_owned());
            }
        }
        Expr::Struct(_) => return Err("struct literals are not supported".to_owned()),
        _ => {}
    }
    parts(expression)
        .into_iter()
        .try_for_each(|part| check(env, part, item))
}

/// Returns the names of the loop variables.
fn own_names(expression: &IdedExpr) -> Vec<String> {
    let mut names = Vec::new();
    if let Expr::Comprehension(it) = &expression.expr {
        names.push(it.iter_var.clone());
        names.extend(it.iter_var2.clone());
        names.push(it.accu_var.clone());
    }
    names.extend(parts(expression).into_iter().flat_map(own_names));
    names
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use drave_corpus::growth::thread_cpu_ns;

    use super::*;

    fn record(value: &str) -> Record {
        Record {
            offset: 12,
            timestamp: 1_000,
            key: Some("eu-7".into()),
            value: Some(value.to_owned().into()),
            headers: vec![("trace".to_owned(), Some("abc".into()))],
        }
    }

    fn evaluate(expression: &str, record: &Record) -> Result<bool, String> {
        let contents = (record.key.as_ref(), record.value.as_ref());
        (Expression::parse(expression).unwrap()).passes(record, 3, contents)
    }

    fn passes(expression: &str, value: &str) -> bool {
        evaluate(expression, &record(value)).unwrap()
    }

    #[test]
    fn expressions_can_access_json_text_headers_and_record_positions() {
        let order = r#"{"total":120,"price":1.5,"items":[{"name":"tea"},{"name":"cup"}]}"#;
        for fits in [
            "value.total > 100",
            "value.total == 120 && value.price < 2.0",
            "key.startsWith(\"eu-\")",
            "headers.trace == \"abc\"",
            "headers[\"trace\"].contains(\"b\")",
            "partition == 3 && offset >= 12 && timestamp == 1000",
            "value.items.exists(item, item.name == \"cup\")",
            "value.items.filter(item, item.name == \"cup\").size() == 1",
            "has(value.total) && !has(value.note)",
            "size(key) == 4 && type(key) == type('') && 'total' in value",
            "key.matches(\"^eu-[0-9]+$\")",
        ] {
            assert!(passes(fits, order), "{fits}");
        }
        for other in ["value.total > 200", "value.note == \"x\"", "key > 3"] {
            assert!(!passes(other, order), "{other}");
        }
        assert!(passes("value.contains(\"ell\")", "hello"));
    }

    #[test]
    fn a_numeric_key_is_a_string_and_evaluation_errors_are_reported() {
        let record = Record {
            key: Some("12".into()),
            headers: vec![("trace".to_owned(), Some("1e3".into()))],
            ..record(r#"{"total":1}"#)
        };
        for fits in ["key == '12'", "int(key) > 11", "headers.trace == '1e3'"] {
            assert_eq!(evaluate(fits, &record), Ok(true), "{fits}");
        }
        for (mistake, expected) in [
            ("key.matches('(')", "regex"),
            ("value.total", "does not return a boolean"),
        ] {
            let result = evaluate(mistake, &record);
            assert!(
                result.as_ref().is_err_and(|it| it.contains(expected)),
                "{result:?}"
            );
        }
    }

    #[test]
    fn invalid_or_expensive_expressions_are_rejected_with_a_reason() {
        for (expression, reason) in [
            (
                "valeu.total > 1",
                "unknown variable valeu; the variables are key, value",
            ),
            ("value.total >", "Syntax error"),
            ("key.startswith('1')", "no method startswith"),
            (
                "key.contains('a', 'b')",
                "no method contains with 2 arguments",
            ),
            (
                "false && key.contains()",
                "no method contains with 0 arguments",
            ),
            ("size(key, value) > 0", "no function size with 2 arguments"),
            ("contains(key, 'a')", "no function contains"),
            (
                "value.items.exists(item)",
                "no method exists with 1 argument",
            ),
            ("value.all(a, a.endsWith())", "no method endsWith"),
            ("value.all(a, value.all(b, a == b))", "cannot be nested"),
            ("value.exists(a, a.matches(\"x\"))", "matches can't be used"),
            ("value.map(a, value).size() > 0", "cannot build lists"),
            (&"1 + ".repeat(1_000), "exceeds the limit"),
        ] {
            let refused = Expression::parse(expression).err();
            let refused = refused.unwrap_or_else(|| panic!("{expression} is accepted"));
            assert!(refused.contains(reason), "{refused}");
        }
        let deep = format!("{}1{}", "(".repeat(200), ")".repeat(200));
        assert!(Expression::parse(&deep).is_err());
    }

    #[test]
    fn a_loop_over_the_largest_allowed_value_takes_bounded_time() {
        let many = format!(
            "[{}1]",
            "1,".repeat(CONSOLE_EXPRESSION_VALUE_BYTES_MAX / 2 - 2)
        );
        let record = record(&many);
        for slow in [
            "value.all(a, a + value.size() > 0)",
            "value.all(a, a > 0)",
            "value.filter(a, a > 0).size() > 0",
            "value.exists(a, (value + value).size() < 0)",
        ] {
            let began = thread_cpu_ns();
            evaluate(slow, &record).ok();
            let took = Duration::from_nanos(thread_cpu_ns() - began);
            assert!(took < Duration::from_secs(2), "{slow}: {took:?}");
        }
        let larger = Record {
            value: Some(vec![b'x'; CONSOLE_EXPRESSION_VALUE_BYTES_MAX + 1].into()),
            ..record.clone()
        };
        assert!(evaluate("value != ''", &larger).is_err());
        assert_eq!(evaluate("offset > 0", &larger), Ok(true));
    }
}
