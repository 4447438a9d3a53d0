//! The requests that are answered with JSON from the records: one status, a page of them, or what a worker
//! needs for a step.

use std::ops::Range;
use std::task::{Poll, ready};

use compact_str::CompactString;
use serde_json::Value;

use super::answers::{Refusal, send_json};
use super::counts::Counts;
use super::list_search::ListSearch;
use super::request::{Grouping, Request, Verb};
use super::site::{Site, read};
use super::status::{FindBlock, StatusRead, submission_of};
use super::step_reads::{ResumeRead, awaited_links, read_child};
use super::summary::state::{Found, TaskSummary};
use crate::base::filter::Filter;
use crate::base::task_protocol::{CHILD_LINKS, ID, SUBMISSION_PATTERN, split_record};
use crate::base::task_relay::header_text;

/// A page ends after so many tasks were examined, or at this size.
const EXAMINED_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 512 << 10;
/// The most that the member `waits_for` adds to a status.
const EXPLANATION_BYTES: usize = 192;

/// The JSON of an answer.
#[derive(Debug, Default)]
pub struct Page {
    tasks: Vec<String>,
    counts: Counts,
    bytes: usize,
    examined: usize,
    /// The answer is a list, and not its only task.
    is_list: bool,
    cursor: Option<u64>,
    /// The index and the id of each task whose queue may know why it does not run.
    pub unexplained: Vec<(usize, CompactString)>,
}

impl Page {
    fn has_room(&self, site: &Site<'_, '_>) -> bool {
        self.examined < EXAMINED_MAX
            && self.bytes + self.counts.bytes() < PAGE_BYTES_MAX.min(site.turn.host.payload_bytes_max() / 2)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn push(&mut self, text: String, unexplained: Option<CompactString>) {
        self.bytes += text.len() + unexplained.as_ref().map_or(0, |_| EXPLANATION_BYTES);
        self.unexplained.extend(unexplained.map(|id| (self.tasks.len(), id)));
        self.tasks.push(text);
    }

    fn end_list(&mut self, cursor: Option<u64>) {
        (self.is_list, self.cursor) = (true, cursor);
    }

    pub fn explain(&mut self, index: usize, waits_for: &Value) {
        if let Some(task) = self.tasks.get_mut(index) {
            task.insert_str(task.len() - 1, &format!(r#","waits_for":{waits_for}"#));
        }
    }

    pub fn send(&self, request: &Request, site: &mut Site<'_, '_>) {
        let members = match request.count {
            Some(_) => format!(r#""counts":{}"#, self.counts.to_json()),
            None if self.is_list => format!(r#""tasks":[{}]"#, self.tasks.join(",")),
            None => String::new(),
        };
        let text = match self.cursor {
            _ if !self.is_list => self.tasks.join(","),
            Some(cursor) => format!(r#"{{{members},"cursor":"{cursor}"}}"#),
            None => format!("{{{members}}}"),
        };
        send_json(request.reply.within(&site.machine.birth.account), &text, request.existed, site.turn);
    }
}

#[derive(Debug, Default)]
pub struct Reading {
    pub request: Box<Request>,
    /// The proposal number of the last command that the answer must reflect.
    pub after_command: u64,
    current: Option<StatusRead>,
    resume: ResumeRead,
    /// The sequences or the numbers of links that are left for the page, once they are known.
    range: Option<Range<u64>>,
    /// The sequence of a submission or a link whose id is not read yet.
    found: Option<u64>,
    page: Page,
}

impl Reading {
    pub fn new(request: Box<Request>, after_command: u64) -> Reading {
        Reading { request, after_command, ..Reading::default() }
    }

    /// Continues until the answer is read.
    pub fn advance(
        &mut self,
        find_block: FindBlock<'_>,
        summary: &TaskSummary,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Page, Refusal>> {
        match self.request.verb {
            Verb::List => ready!(self.list(find_block, summary, site)),
            Verb::Children => ready!(self.children(site))?,
            Verb::Resume => self.page.push(ready!(self.resume.advance(&self.request, site))?, None),
            _ => ready!(self.status(find_block, site))?,
        }
        Poll::Ready(Ok(std::mem::take(&mut self.page)))
    }

    fn status(&mut self, find_block: FindBlock<'_>, site: &mut Site<'_, '_>) -> Poll<Result<(), Refusal>> {
        let id = &self.request.id;
        let current = self.current.get_or_insert_with(|| StatusRead::new(id));
        let Some(status) = ready!(current.advance(&self.request, find_block, site))? else {
            return submission_of(id, site.machine).map(|found| Err(Refusal::unselected(id, &found)));
        };
        // Whoever changes a task does not wait for its queue's opinion.
        let is_read = matches!(self.request.verb, Verb::Get | Verb::Inspect);
        let unexplained = self.current.take().filter(|_| is_read).and_then(StatusRead::into_unexplained);
        self.page.push(status.to_string(), unexplained);
        Poll::Ready(Ok(()))
    }

    fn list(
        &mut self,
        find_block: FindBlock<'_>,
        summary: &TaskSummary,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        let filter = Filter::new([SUBMISSION_PATTERN]);
        let parent = &self.request.parent;
        let end = match &self.range {
            Some(range) => range.end,
            None if parent.is_empty() => site.machine.end(),
            None => ready!(site.machine.task_series(parent, CHILD_LINKS, &mut site.turn.budget)).0 + 1,
        };
        let range = self.range.insert(1..end.min(self.request.cursor.unwrap_or(end)));
        while self.page.tasks.len() < self.request.limit && self.page.has_room(site) {
            let messages = &mut site.machine.messages;
            if let Some(current) = &mut self.current {
                let status = ready!(current.advance(&self.request, find_block, site));
                let unexplained = self.current.take().and_then(StatusRead::into_unexplained);
                match (status, self.request.count) {
                    (Ok(Some(status)), None) => self.page.push(status.to_string(), unexplained),
                    (Ok(Some(status)), Some(grouping)) => {
                        self.page.counts.add_status(&status, grouping == Grouping::Errors);
                        site.turn.budget.charge(32);
                    }
                    (Ok(None) | Err(_), _) => {}
                }
                self.page.examined += 1;
                site.turn.budget.charge_bytes(16 * self.request.denied.bytes());
            } else if let Some(sequence) = self.found {
                let id = if parent.is_empty() {
                    ready!(messages.get(sequence))
                        .and_then(|entry| Some(split_record(messages.subject(entry))?.0))
                } else {
                    ready!(read(messages, self.found)).and_then(|link| header_text(link.parts().0, ID))
                };
                let is_selected = |id: &&str| id.starts_with(&*self.request.id_prefix);
                self.current = id.filter(is_selected).map(StatusRead::new);
                self.page.examined += usize::from(self.current.is_none());
                self.found = None;
            } else if range.end <= range.start {
                self.page.end_list(None);
                return Poll::Ready(());
            } else if parent.is_empty() {
                let search = ListSearch::new(summary, &self.request);
                match search.run(range.end, &mut self.page.counts, &mut site.turn.budget) {
                    Found::Task(position) => (self.found, range.end) = (Some(position), position),
                    Found::PassedTo(position) => {
                        range.end = position;
                        self.page.examined += 1;
                    }
                    Found::Unread => {
                        self.found = ready!(messages.next_back(&filter, range, &mut site.turn.budget));
                        range.end = self.found.unwrap_or(0);
                    }
                }
            } else {
                self.found = ready!(site.machine.series_record(parent, CHILD_LINKS, range.end - 1));
                range.end -= 1;
            }
            ready!(site.turn.budget.take(8));
        }
        // A search can fill a page with counts, and have found a task or passed the last.
        let cursor = range.end + u64::from(self.found.is_some());
        self.page.end_list((cursor > 0).then_some(cursor));
        Poll::Ready(())
    }

    fn children(&mut self, site: &mut Site<'_, '_>) -> Poll<Result<(), Refusal>> {
        let id = &self.request.id;
        let range = match &mut self.range {
            Some(range) => range,
            None => {
                let links = ready!(awaited_links(id, site))?;
                self.range.insert(links.start.max(self.request.cursor.unwrap_or(0))..links.end)
            }
        };
        while range.start < range.end && self.page.has_room(site) {
            let child = ready!(read_child(id, range.start, site))?;
            let capability = child["capability"].as_str().unwrap_or_default();
            site.turn.budget.charge_bytes(16 * self.request.denied.bytes());
            // A parent that got only its other children would compute a wrong result.
            if self.request.denied.covers(capability) {
                let text = format!("this user may not read the task's children of capability {capability}");
                return Poll::Ready(Err(Refusal::new(403, text)));
            }
            self.page.push(child.to_string(), None);
            range.start += 1;
            ready!(site.turn.budget.take(32));
        }
        self.page.end_list((range.start < range.end).then_some(range.start));
        Poll::Ready(Ok(()))
    }
}
