//! Reads an HdrHistogram interval log line by line, and adds up the intervals of one tag.

use super::reading::{Options, RESPONSE, Unit, each_line, missing_tag};
use crate::compare::distribution::{Distribution, SAMPLES_MAX};
use crate::compare::metric::METRICS;
use crate::compare::side::Round;
use crate::output::chart::Points;
use crate::output::header::Header;
use crate::output::hlog::{INTERVALS_PREFIX, WRITER_PREFIX};
use crate::result::{TAGS, decode};
use hdrhistogram::Histogram;
use hdrhistogram::serialization::interval_log::{IntervalLogHistogram, IntervalLogIterator, LogEntry};
use std::collections::{BTreeMap, BTreeSet};

/// Intervals of one tag: eleven days at one per second. The bound limits the size of the timeline.
const INTERVALS_MAX: u64 = 1_000_000;
/// The number of tags that messages list.
const TAGS_MAX: usize = 20;
const TAG_BYTES_MAX: usize = 256;
const SEND_DELAY: &str = "lateness";
const LEGEND: &str = "\"StartTimestamp\"";

/// Whether only a histogram log has such a line.
pub(super) fn is_characteristic(line: &str) -> bool {
    line.starts_with("#[Histogram log format") || line.starts_with(LEGEND) || line.contains(",HIST")
}

#[derive(Default)]
struct Log {
    /// The load generator wrote the log, so its values are nanoseconds.
    is_own: bool,
    header: Header,
    /// The number of intervals that the header announces.
    announced: Option<u64>,
    /// The empty tag stands for untagged lines.
    tags: BTreeSet<String>,
    sum: Option<Sum>,
    /// Beside the response times of the load generator.
    send_delay: Option<Sum>,
}

/// The intervals of one tag.
struct Sum {
    tag: String,
    histogram: Histogram<u64>,
    intervals: u64,
    start_seconds: f64,
    /// Each latency metric in each interval, in the unit of the file.
    timeline: BTreeMap<&'static str, Points>,
}

pub(super) fn read(name: &str, text: &str, options: &Options) -> Result<(Round, Unit), String> {
    let mut log = Log::default();
    let end = each_line(name, text, |line| log.add_line(line.trim(), !line.ends_with('\n'), options))?;
    let Some(mut sum) = log.sum.take() else {
        if log.tags.is_empty() {
            return Err(format!("{end}: the log ends before its first interval"));
        }
        let tag = options.tag.as_deref().unwrap_or(RESPONSE);
        return Err(format!("{name}: {}", missing_tag(tag, &log.tag_list())));
    };
    log.check_complete(&sum).map_err(|error| format!("{end}: {error}"))?;
    let mut notes = Vec::new();
    if options.tag.is_none() && !log.is_own && log.tags.len() > 1 {
        let tags = log.tag_list();
        if !sum.tag.is_empty() {
            return Err(format!("{name}: the log has several tags ({tags}): choose one with --tag"));
        }
        notes.push(format!("{name}: only the untagged lines are compared; the log has: {tags}"));
    }
    let unit = if log.is_own { Some(Unit::Nanos) } else { options.unit };
    let unit = unit.ok_or_else(|| format!("{name}: {}", Unit::UNKNOWN))?;
    for point in sum.timeline.values_mut().flatten() {
        point.1 *= unit.nanos() / 1e3;
    }
    let round = Round {
        latency: Distribution::of(&sum.histogram, unit.nanos()),
        send_delay: log.send_delay.map(|sum| Distribution::of(&sum.histogram, 1.0)).unwrap_or_default(),
        header: log.header,
        run: None,
        timeline: sum.timeline,
        notes,
    };
    Ok((round, unit))
}

impl Log {
    fn add_line(&mut self, line: &str, is_unterminated: bool, options: &Options) -> Result<(), String> {
        if line.starts_with('#') || line.starts_with(LEGEND) {
            return self.add_comment(line);
        }
        let line = format!("{line}\n");
        let Some(Ok(LogEntry::Interval(interval))) = IntervalLogIterator::new(line.as_bytes()).next() else {
            return Err("the line is truncated or is not an interval: expected \
                        [Tag=NAME,]START,LENGTH,MAX,HISTOGRAM"
                .to_owned());
        };
        let tag = interval.tag().map_or("", |tag| tag.as_str());
        if tag.len() > TAG_BYTES_MAX {
            return Err(format!("the tag is longer than {TAG_BYTES_MAX} bytes"));
        }
        if self.tags.len() < TAGS_MAX {
            self.tags.insert(tag.to_owned());
        }
        let is_selected = match options.tag.as_deref().or(self.is_own.then_some(RESPONSE)) {
            Some(wanted) => tag == wanted,
            // Untagged lines are the default of other tools. Until one appears, the first tag is added up.
            None => tag.is_empty() || self.sum.as_ref().is_none_or(|sum| sum.tag == tag),
        };
        let is_send_delay =
            self.is_own && tag == SEND_DELAY && options.tag.as_deref().is_none_or(|tag| tag == RESPONSE);
        // A file that was cut off usually ends within a line, and that line may have any tag.
        if !is_selected && !is_send_delay && !is_unterminated {
            return Ok(());
        }
        let histogram = decode(interval.encoded_histogram()).map_err(|error| error.to_string())?;
        let sum = match (is_selected, is_send_delay) {
            (true, _) => &mut self.sum,
            (_, true) => &mut self.send_delay,
            _ => return Ok(()),
        };
        sum.take_if(|sum| sum.tag != tag);
        sum.get_or_insert_with(|| Sum::new(tag, &interval, &histogram)).add(&interval, &histogram)
    }

    fn add_comment(&mut self, line: &str) -> Result<(), String> {
        self.is_own |= line.starts_with(WRITER_PREFIX);
        self.header.read_comment(line);
        if let Some(rest) = line.strip_prefix(INTERVALS_PREFIX).filter(|_| self.is_own) {
            let count = rest.strip_suffix(']').and_then(|count| count.trim().parse::<u64>().ok());
            let count = count.ok_or("the number of intervals is truncated or not a number")?;
            // Concatenated logs have a header each.
            self.announced = Some(self.announced.unwrap_or(0).saturating_add(count));
        }
        Ok(())
    }

    fn check_complete(&self, sum: &Sum) -> Result<(), String> {
        let announced = self.announced.filter(|_| TAGS.contains(&sum.tag.as_str())).unwrap_or(0);
        if sum.intervals < announced {
            return Err(format!(
                "the log is truncated after {} of {announced} intervals. If you removed intervals on \
                 purpose, also remove the line {INTERVALS_PREFIX} …]",
                sum.intervals
            ));
        }
        if sum.histogram.is_empty() {
            return Err("the log contains no samples".to_owned());
        }
        Ok(())
    }

    fn tag_list(&self) -> String {
        let names = self.tags.iter().map(|tag| if tag.is_empty() { "untagged lines" } else { tag.as_str() });
        names.collect::<Vec<_>>().join(", ")
    }
}

impl Sum {
    /// An empty sum with the precision of the first interval.
    fn new(tag: &str, interval: &IntervalLogHistogram<'_>, first: &Histogram<u64>) -> Sum {
        let mut histogram = Histogram::new_from(first);
        histogram.auto(true);
        Sum {
            tag: tag.to_owned(),
            histogram,
            intervals: 0,
            start_seconds: interval.start_timestamp().as_secs_f64(),
            timeline: Default::default(),
        }
    }

    fn add(&mut self, interval: &IntervalLogHistogram<'_>, part: &Histogram<u64>) -> Result<(), String> {
        if (part.sigfig(), part.low()) != (self.histogram.sigfig(), self.histogram.low()) {
            return Err("the histogram's precision differs from that of the first interval: split the log \
                        here"
                .to_owned());
        }
        if self.intervals == INTERVALS_MAX {
            return Err(format!("the log has more than {INTERVALS_MAX} intervals of one tag: split it"));
        }
        if part.len() > SAMPLES_MAX - self.histogram.len() {
            return Err("the log has more than 2^53 samples".to_owned());
        }
        self.histogram.add(part).map_err(|error| format!("the histogram cannot be added: {error}"))?;
        let seconds = interval.duration().as_secs_f64();
        let middle = interval.start_timestamp().as_secs_f64() - self.start_seconds + seconds / 2.0;
        let round = Round { latency: Distribution::of(part, 1e3), ..Round::default() };
        for metric in METRICS.iter().filter(|_| !part.is_empty()) {
            let point = metric.read(&round).map(|reading| (middle, reading.value));
            self.timeline.entry(metric.name).or_default().extend(point);
        }
        self.intervals += 1;
        Ok(())
    }
}
