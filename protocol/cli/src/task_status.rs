//! `ringbolt task get`.

use crate::failure::Result;
use crate::output::{Output, result_json, time, with_bytes, without_nulls};
use crate::task_selection::print_table;
use ringbolt_client::tasks::{
    Attempt, AttemptError, Filter, Inspection, State, Status, TakenSignal, Task, Tasks,
};
use serde_json::{Value, json};

const CHILDREN_SHOWN_MAX: usize = 20;

pub async fn print(task: &Task, inspects: bool, tasks: &Tasks, out: Output) -> Result {
    let (status, mut fields, taken) = if inspects {
        let inspection = task.inspect().await?;
        let fields = inspection_json(&inspection);
        (inspection.status, fields, inspection.taken)
    } else {
        let status = task.status().await?;
        let fields = result_json(&status);
        (status, fields, Vec::new())
    };
    if out.json {
        return out.fields(&fields);
    }
    // As text, these need lines of their own.
    let members = fields.as_object_mut().expect("an object");
    members.retain(|name, _| !["attempts", "errors", "taken"].contains(&name.as_str()));
    fields["state"] = status.label().into();
    if let Some(waits_for) = &status.waits_for {
        fields["waits_for"] = waits_for.to_string().into();
    }
    out.fields(&fields)?;
    print_runs(&status, out)?;
    taken.iter().try_for_each(|signal| print_signal(signal, out))?;
    if status.children > 0 {
        match shown_children(task, tasks).await {
            Ok(children) => print_table(&children, out)?,
            Err(error) => out.note(format!("Cannot list the children: {error}")),
        }
    }
    if status.children > CHILDREN_SHOWN_MAX as u64 {
        out.note("See all children with 'task list --parent ID --limit N'");
    }
    Ok(())
}

/// The children that hold a parent up or have failed it come first, so that the completed ones never hide
/// them. Up to half of the rows are kept for failed ones, which a long backlog would hide.
async fn shown_children(parent: &Task, tasks: &Tasks) -> ringbolt_client::Result<Vec<Status>> {
    let filter = |state| Filter::new().parent(parent.id()).state(state);
    let mut failed = tasks.list_with(CHILDREN_SHOWN_MAX, &filter(State::Failed)).await?;
    let kept = failed.len().min(CHILDREN_SHOWN_MAX / 2);
    let mut shown: Vec<Status> = Vec::new();
    for state in [State::Submitted, State::Working, State::Failed, State::Canceled, State::Completed] {
        let room = CHILDREN_SHOWN_MAX - shown.len();
        let mut found = match state {
            State::Submitted | State::Working => tasks.list_with(room - kept, &filter(state)).await?,
            State::Failed => failed.split_off(failed.len().saturating_sub(room)),
            _ => tasks.list_with(room, &filter(state)).await?,
        };
        // A child may have changed its state between two lists.
        found.retain(|child| shown.iter().all(|earlier| earlier.id != child.id));
        shown.append(&mut found);
    }
    Ok(shown)
}

fn print_signal(signal: &TakenSignal, out: Output) -> Result {
    let TakenSignal { name, step, data, question, user, .. } = signal;
    let data = data.as_deref().unwrap_or(b"(too large to show)");
    out.line(&Value::Null, [format!("step {step} took the signal {name}: ").as_bytes(), data].concat())?;
    for (label, text) in [("question", question), ("time", &signal.time.map(time)), ("user", user)] {
        if let Some(text) = text {
            out.line(&Value::Null, format!("  {label}: {text}"))?;
        }
    }
    Ok(())
}

fn print_runs(status: &Status, out: Output) -> Result {
    let name = |step: &u64, attempt: &u64, worker: &Option<String>| {
        let step = if status.step > 1 { format!("step {step}, ") } else { String::new() };
        let worker = worker.as_ref().map(|name| format!(" on {name}")).unwrap_or_default();
        format!("{step}attempt {attempt}{worker}")
    };
    for Attempt { step, attempt, worker, time: start, .. } in &status.attempts {
        let start = start.map(time).unwrap_or_default();
        out.line(&Value::Null, format!("{} started: {start}", name(step, attempt, worker)))?;
    }
    for AttemptError { generation, step, attempt, worker, cause, error, detail, .. } in &status.errors {
        let name = name(step, attempt, worker);
        out.line(&Value::Null, format!("generation {generation}, {name} ({cause}): {error}"))?;
        for line in detail.as_deref().unwrap_or_default().lines() {
            out.line(&Value::Null, format!("  {}", line.replace('\t', "    ")))?;
        }
    }
    Ok(())
}

fn inspection_json(inspection: &Inspection) -> Value {
    let Inspection { status, input, input_compression, headers, key, checkpoint, taken, .. } = inspection;
    let mut object = with_optional_bytes(result_json(status), "input", input.as_deref());
    object = with_optional_bytes(object, "checkpoint", checkpoint.as_deref());
    object = with_optional_bytes(object, "key", key.as_deref().map(str::as_bytes));
    if let Some(compression) = input_compression {
        object["input_compression"] = json!(compression);
    }
    if !headers.is_empty() {
        object["headers"] = json!(headers);
    }
    if !taken.is_empty() {
        object["taken"] = taken.iter().map(signal_json).collect();
    }
    object
}

fn signal_json(signal: &TakenSignal) -> Value {
    let object = without_nulls(json!({
        "name": signal.name,
        "number": signal.number,
        "step": signal.step,
        "question": signal.question,
        "time": signal.time.map(time),
        "user": signal.user,
    }));
    with_optional_bytes(object, "data", signal.data.as_deref())
}

fn with_optional_bytes(object: Value, name: &str, bytes: Option<&[u8]>) -> Value {
    match bytes {
        Some(bytes) => with_bytes(object, name, bytes),
        None => object,
    }
}
