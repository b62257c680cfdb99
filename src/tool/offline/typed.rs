//! Collections and edits in `wal dump`. Their elements are private data, as values are.

use emberkeep_storage::{
    DataType, Element,
    internal::offline::content::{Content, EditStep},
};
use serde_json::{Map, Value, json};

use super::text;
use crate::{date, export::element_json};

/// Number of steps of one edit that the text shows without values. JSON has them all.
const STEPS_SHOWN: usize = 3;

fn type_name(data_type: Option<DataType>) -> &'static str {
    data_type.map_or("string", DataType::as_str)
}

/// The text that follows the key in a line.
pub(super) fn as_text(content: &Content<'_>, values: bool) -> String {
    match content {
        Content::Whole(of, elements) => {
            format!(" type={} {}", of.as_str(), elements_text(*of, elements, values))
        }
        Content::Part { data_type, total, offset, elements } => {
            let elements = elements_text(*data_type, elements, values);
            format!(" type={} total={total} offset={offset} {elements}", data_type.as_str())
        }
        Content::Edit { data_type, base, steps } => {
            let count = if values { steps.len() } else { STEPS_SHOWN };
            let mut shown: Vec<_> =
                steps.iter().take(count).map(|step| step_text(*data_type, step, values)).collect();
            shown.extend((steps.len() > count).then(|| format!("and {} more", steps.len() - count)));
            format!(" type={} base={base} edit=({})", type_name(*data_type), shown.join("; "))
        }
        _ => " type=unknown".to_owned(),
    }
}

fn step_text(data_type: Option<DataType>, step: &EditStep<'_>, values: bool) -> String {
    let private = |text: String| if values { format!(" {text}") } else { String::new() };
    match (step, data_type) {
        (EditStep::Insert(element), Some(of)) => format!("insert{}", private(element_text(of, element))),
        (EditStep::Remove(name), _) => format!("remove{}", private(text::format_bytes(name))),
        (EditStep::Splice { at, removed, elements }, Some(of)) => {
            format!("splice at={at} removed={removed} {}", elements_text(of, elements, values))
        }
        (EditStep::Patch { offset, bytes }, _) => {
            format!("patch offset={offset} bytes={}{}", bytes.len(), private(text::format_bytes(bytes)))
        }
        (EditStep::Take(key), _) => {
            format!("take namespace={} key={}", key.namespace, text::format_bytes(key.bytes))
        }
        (EditStep::Move(ranks), _) => format!("move ranks={ranks:?}"),
        _ => "unknown".to_owned(),
    }
}

fn elements_text(data_type: DataType, elements: &[Element<'_>], values: bool) -> String {
    if !values {
        return format!("count={}", elements.len());
    }
    let shown: Vec<_> = elements.iter().map(|element| element_text(data_type, element)).collect();
    format!("count={} [{}]", elements.len(), shown.join(" "))
}

fn element_text(data_type: DataType, element: &Element<'_>) -> String {
    let name = text::format_bytes(element.name);
    let deadline = element.deadline.map(|at| format!("@{}", date::time(at))).unwrap_or_default();
    match data_type {
        DataType::List | DataType::Set => format!("\"{name}\""),
        DataType::Stream => text::format_bytes(element_json(data_type, *element).to_string().as_bytes()),
        DataType::SortedSet => format!("\"{name}\"={}", element.score),
        DataType::Hash => format!("\"{name}\"=\"{}\"{deadline}", text::format_bytes(element.value)),
    }
}

/// The fields that a change has beside those of a string.
pub(super) fn as_json(content: &Content<'_>, values: bool) -> Map<String, Value> {
    let mut object = Map::new();
    match content {
        Content::Whole(data_type, elements) => {
            object.insert("type".into(), data_type.as_str().into());
            put_elements(&mut object, *data_type, elements, values);
        }
        Content::Part { data_type, total, offset, elements } => {
            object.insert("type".into(), data_type.as_str().into());
            object.extend([("total".into(), json!(total)), ("offset".into(), json!(offset))]);
            put_elements(&mut object, *data_type, elements, values);
        }
        Content::Edit { data_type, base, steps } => {
            object.insert("type".into(), type_name(*data_type).into());
            object.insert("base".into(), json!(base));
            object.insert(
                "steps".into(),
                steps.iter().map(|step| step_json(*data_type, step, values)).collect(),
            );
        }
        _ => drop(object.insert("type".into(), "unknown".into())),
    }
    object
}

fn step_json(data_type: Option<DataType>, step: &EditStep<'_>, values: bool) -> Value {
    let (mut object, mut private) = (Map::new(), Map::new());
    let name = match (step, data_type) {
        (EditStep::Insert(element), Some(of)) => {
            private.insert("element".into(), element_json(of, *element));
            "insert"
        }
        (EditStep::Remove(name), _) => {
            text::put_bytes(&mut private, "name", name);
            "remove"
        }
        (EditStep::Splice { at, removed, elements }, Some(of)) => {
            object.extend([("at".into(), json!(at)), ("removed".into(), json!(removed))]);
            put_elements(&mut object, of, elements, values);
            "splice"
        }
        (EditStep::Patch { offset, bytes }, _) => {
            object.extend([("offset".into(), json!(offset)), ("bytes".into(), json!(bytes.len()))]);
            text::put_bytes(&mut private, "value", bytes);
            "patch"
        }
        (EditStep::Take(key), _) => {
            object.insert("namespace".into(), json!(key.namespace));
            text::put_bytes(&mut object, "key", key.bytes);
            "take"
        }
        (EditStep::Move(ranks), _) => {
            object.insert("ranks".into(), json!(ranks));
            "move"
        }
        _ => "unknown",
    };
    let private = private.into_iter().filter(|_| values);
    [("step".to_owned(), Value::from(name))].into_iter().chain(object).chain(private).collect()
}

fn put_elements(
    object: &mut Map<String, Value>,
    data_type: DataType,
    elements: &[Element<'_>],
    values: bool,
) {
    object.insert("count".into(), elements.len().into());
    if values {
        object.insert(
            "elements".into(),
            elements.iter().map(|element| element_json(data_type, *element)).collect(),
        );
    }
}
