//! Shows the restorable ranges of the continuous backup and the gaps between them, on a time axis
//! and as a table.

use maud::{Html, html};
use strongroom_responses::recovery::RestorableRangeResponse;

use crate::layout::{page, text};

/// The width of the chart in its own units, and that of the shortest bar, which must stay visible.
const CHART_WIDTH: u64 = 1_000;
const MIN_BAR_WIDTH: u64 = 8;

struct BackupPeriod<'r> {
    from_ms: u64,
    until_ms: u64,
    /// `None` for a gap.
    range: Option<&'r RestorableRangeResponse>,
}

impl<'r> BackupPeriod<'r> {
    fn from_range(range: &'r RestorableRangeResponse) -> Option<Self> {
        let from_ms = text::parse_unix_ms(range.from_time.as_deref()?)?;
        // A later leader's clock can be behind.
        let until_ms = text::parse_unix_ms(range.until_time.as_deref()?)?.max(from_ms);
        Some(Self {
            from_ms,
            until_ms,
            range: Some(range),
        })
    }

    /// The CSS class and the label.
    fn state(&self) -> (&'static str, &'static str) {
        match self.range {
            Some(range) if range.verified => ("success", "Restorable"),
            Some(_) => ("warning", "Not verified yet"),
            None => ("error", "Gap"),
        }
    }
}

/// The ranges with known times and the gaps that none of them covers, oldest first.
fn periods(ranges: &[RestorableRangeResponse]) -> Vec<BackupPeriod<'_>> {
    let mut covered: Vec<_> = ranges.iter().filter_map(BackupPeriod::from_range).collect();
    covered.sort_by_key(|period| period.from_ms);
    let mut covered_until_ms = covered.first().map_or(0, |first| first.from_ms);
    let mut periods = Vec::new();
    for period in covered {
        if period.from_ms > covered_until_ms {
            periods.push(BackupPeriod {
                from_ms: covered_until_ms,
                until_ms: period.from_ms,
                range: None,
            });
        }
        covered_until_ms = covered_until_ms.max(period.until_ms);
        periods.push(period);
    }
    periods
}

pub(super) fn render(ranges: &[RestorableRangeResponse]) -> Html {
    let periods = periods(ranges);
    let has_several_timelines = ranges
        .first()
        .is_some_and(|first| ranges.iter().any(|range| range.timeline != first.timeline));
    html! {
        @if !periods.is_empty() {
            h3.gap-above { "Restorable times" }
            (render_chart(&periods))
            table.backup-periods.gap-above {
                (page::table_head("Ranges and gaps, oldest first", &["State", "From", "Until"]))
                tbody { @for period in &periods { (render_row(period, has_several_timelines)) } }
            }
            @if periods.iter().any(|period| period.range.is_none()) {
                p.hint.gap-above { "A time in a gap cannot be restored." }
            }
        }
        @for range in ranges.iter().filter(|range| BackupPeriod::from_range(range).is_none()) {
            p.gap-above {
                "The times of indexes " (range.from_index) " to " (range.until_index)
                " on timeline " span.mono { (range.timeline) } " are not known."
            }
        }
    }
}

fn render_chart(periods: &[BackupPeriod<'_>]) -> Html {
    let start_ms = periods.first().map_or(0, |first| first.from_ms);
    let end_ms = periods
        .iter()
        .fold(start_ms, |end, period| end.max(period.until_ms));
    let position =
        |time_ms: u64| ((time_ms - start_ms) * CHART_WIDTH).checked_div(end_ms - start_ms);
    // Short ranges are drawn late, and gaps last and thinner, so that nothing is hidden.
    let mut bars: Vec<_> = periods.iter().collect();
    bars.sort_by_key(|period| {
        (
            period.range.is_none(),
            std::cmp::Reverse(period.until_ms - period.from_ms),
        )
    });
    html! {
        figure.timeline aria-hidden="true" {
            svg viewBox={ "0 0 " (CHART_WIDTH) " 10" } preserveAspectRatio="none" {
                @for bar in bars {
                    @let left = position(bar.from_ms).unwrap_or(0).min(CHART_WIDTH - MIN_BAR_WIDTH);
                    @let right = position(bar.until_ms).unwrap_or(CHART_WIDTH);
                    @let inset = if bar.range.is_none() { 3 } else { 0 };
                    rect class=(bar.state().0) x=(left) width=((right - left).max(MIN_BAR_WIDTH))
                        y=(inset) height=(10 - 2 * inset) {}
                }
            }
            figcaption.hint { (text::render_unix_ms(start_ms)) (text::render_unix_ms(end_ms)) }
        }
    }
}

fn render_row(period: &BackupPeriod<'_>, shows_timeline: bool) -> Html {
    let (class, label) = period.state();
    let seconds = (period.until_ms - period.from_ms).div_ceil(1_000);
    html! {
        tr {
            td {
                b class=(class) { (label) }
                div.hint { (text::format_rounded_duration(seconds)) }
                @if let (Some(range), true) = (period.range, shows_timeline) {
                    div.hint { "Timeline " span.mono { (range.timeline) } }
                }
            }
            td { (text::render_unix_ms_with_seconds(period.from_ms)) }
            td { (text::render_unix_ms_with_seconds(period.until_ms)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_what_no_range_covers() {
        let time = |second: u8| Some(format!("1970-01-01T00:00:{second:02}Z"));
        for (bounds, want) in [
            (&[(5, 5)][..], &[][..]),
            (&[(5, 4)], &[]),
            (&[(1, 2), (2, 3)], &[]),
            (&[(7, 9), (1, 2)], &[(2_000, 7_000)]),
            (&[(1, 8), (2, 3), (5, 6), (9, 9)], &[(8_000, 9_000)]),
        ] {
            let ranges = bounds.iter().map(|&(from, until)| RestorableRangeResponse {
                from_time: time(from),
                until_time: time(until),
                ..RestorableRangeResponse::default()
            });
            let ranges: Vec<_> = ranges.collect();
            let gaps = periods(&ranges)
                .into_iter()
                .filter(|period| period.range.is_none());
            let gaps: Vec<_> = gaps.map(|gap| (gap.from_ms, gap.until_ms)).collect();
            assert_eq!(gaps, want);
            assert_eq!(
                render(&ranges).into_string().matches("<rect").count(),
                bounds.len() + want.len()
            );
        }
    }
}
