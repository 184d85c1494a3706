//! Prints the plan of an undo.

use api::format::{group_digits, pluralize, size};
use api::undo::{Group, Key, Plan, Write};
use serde_json::{Value, json};

use crate::job::Context;
use crate::time;
use crate::ui::Cell;

/// The table has at most this many groups of keys.
const ROWS_MAX: usize = 8;

fn describe_write(Write { point, user, command }: &Write) -> String {
    format!("{command} at {point} by {user}")
}

fn describe_key(db: Option<u8>, name: &str) -> String {
    match db {
        None => format!("the library {name}"),
        Some(0) => format!("\"{name}\""),
        Some(db) => format!("\"{name}\" in database {db}"),
    }
}

pub(super) fn describe_conflict(key: &Key) -> String {
    let cause =
        key.conflict.iter().map(|(write, how)| format!(": {} {how}", describe_write(write)));
    describe_key(key.db, &key.name) + &String::from_iter(cause)
}

fn signed(count: i64) -> String {
    match count {
        0 => "-".to_owned(),
        _ => format!("{}{}", if count < 0 { '-' } else { '+' }, group_digits(count.unsigned_abs())),
    }
}

fn write_as_json(Write { point, user, command }: &Write) -> Value {
    json!({ "position": point.to_string(), "user": user, "command": command })
}

pub(super) fn show_keys(keys: Vec<Key>, context: &Context) {
    let mut text = String::new();
    for key in keys {
        if !context.is_json() {
            text += &format!("{:8}  {}\n", key.effect.to_string(), describe_conflict(&key));
            continue;
        }
        let Key { db, name, effect, element_change, conflict } = key;
        context.ui.json(&json!({
            "event": "key",
            "db": db,
            "key": name,
            "effect": effect,
            "element_change": element_change,
            "cause": conflict.as_ref().map(|(write, _)| write_as_json(write)),
            "reason": conflict.map(|(_, how)| how),
        }));
    }
    if !text.is_empty() {
        context.ui.data(text);
    }
}

/// `window` describes the range of times, if one selects the writes.
pub(super) fn show_plan(plan: &Plan, window: Option<&str>, context: &Context) {
    if context.is_json() {
        return context.ui.json(&json!({
            "event": "plan",
            "writes": plan.write_count,
            "first": time::format(plan.times_ms[0]),
            "last": time::format(plan.times_ms[1]),
            "conflicts": plan.conflict_count,
            "groups": plan.groups,
            "byte_change": plan.byte_change,
            "free_bytes": plan.free_bytes,
        }));
    }
    let [first, last] = plan.times_ms.map(time::format);
    let mut lines = Vec::from_iter(window.map(|window| format!("searched {window}")));
    lines.push(match plan.write_count {
        1 => format!("undo {}, of {first}", describe_write(&plan.writes[0])),
        count => format!("undo {}, from {first} to {last}:", pluralize(count, "write")),
    });
    if plan.write_count > 1 {
        add_list(&mut lines, plan.writes.iter().map(describe_write), plan.write_count);
    }
    if plan.conflict_count > 0 {
        lines.push(format!("{}:", pluralize(plan.conflict_count, "conflict")));
        add_list(&mut lines, plan.conflicts.iter().map(describe_conflict), plan.conflict_count);
    }
    if !plan.groups.is_empty() {
        let table =
            context.ui.table(&["EFFECT", "DB", "KEYS", "COUNT", "ELEMENTS"], rows(&plan.groups));
        lines.push(table.trim_end().to_owned());
    }
    lines.extend(notes(plan));
    context.ui.data(lines.join("\n"));
}

fn add_list(lines: &mut Vec<String>, named: impl ExactSizeIterator<Item = String>, count: usize) {
    let more_count = count - named.len();
    lines.extend(named.map(|item| format!("  {item}")));
    lines.extend(
        (more_count > 0).then(|| format!("  and {} more", group_digits(more_count as u64))),
    );
}

fn rows(groups: &[Group]) -> Vec<Vec<Cell>> {
    let (shown, rest) = groups.split_at(groups.len().min(ROWS_MAX));
    let count = |count: usize| group_digits(count as u64);
    let mut rows = Vec::from_iter(shown.iter().map(|group| {
        let db = group.db.map_or("library".to_owned(), |db| db.to_string());
        let pattern = format!("{:.60}", group.pattern);
        [
            group.effect.to_string(),
            db,
            pattern,
            count(group.key_count),
            signed(group.element_change),
        ]
    }));
    if !rest.is_empty() {
        let key_count = count(rest.iter().map(|group| group.key_count).sum());
        let elements = signed(rest.iter().map(|group| group.element_change).sum());
        rows.push(["…".into(), "…".into(), "others; -v lists them".into(), key_count, elements]);
    }
    rows.into_iter().map(|row| row.map(Cell::from).into()).collect()
}

fn notes(plan: &Plan) -> Vec<String> {
    let mut notes = Vec::new();
    if plan.copy_count > 0 {
        notes.push(format!(
            "{} will get a copy of the old value",
            pluralize(plan.copy_count, "conflict")
        ));
    }
    if let Some((write, count)) = &plan.superseding {
        notes.push(format!(
            "later writes are kept: {} has replaced or removed {} of the keys",
            describe_write(write),
            group_digits(*count as u64),
        ));
    }
    if plan.expiring_count > 0 {
        notes.push(format!(
            "{} will return with a TTL. A lock among them is held until it expires, even if a \
             script has tried to release it, and a job that was running may run again",
            pluralize(plan.expiring_count, "key")
        ));
    }
    if plan.byte_change > 0 {
        let (needed, free) = (size(plan.byte_change.unsigned_abs()), size(plan.free_bytes));
        notes.push(format!("the data grows by {needed}, and has room for {free}"));
    }
    notes
}
