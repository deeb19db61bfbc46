//! The summary as an SVG chart: one panel for each row, with a bar for raft-once and one for etcd.
//!
//! A page shows the file as an `<img>`, which neither its CSS nor its theme can reach. The
//! background is therefore transparent, and every color has about the same contrast with white as
//! with a dark page. Each panel has its own scale, which begins at zero.

use anyhow::{Result, ensure};

use super::quantity::Comparison;
use super::section::Headline;
use crate::systems::{ETCD, OURS};

const TEXT_COLOR: &str = "#717a85";
const OURS_COLOR: &str = "#2d79dd";
const ETCD_COLOR: &str = "#9099a3";
const LOSS_COLOR: &str = "#c45c12";

// All lengths are in pixels.
const COLUMNS: usize = 2;
const COLUMN_GAP: usize = 32;
const PANEL_WIDTH: usize = 394;
const PANEL_HEIGHT: usize = 68;
const WIDTH: usize = COLUMNS * (PANEL_WIDTH + COLUMN_GAP) - COLUMN_GAP;
/// The room for a system's name, before its bar.
const NAME_WIDTH: usize = 66;
const BAR_WIDTH_MAX: usize = 170;
const LINE_HEIGHT: usize = 17;

/// The characters that fit into [`WIDTH`] in a wide font.
const CAPTION_CHARS_MAX: usize = 125;

/// Draws the main rows of the summary, and every other row that raft-once loses.
pub fn draw(headlines: &[Headline], caption: &str) -> Result<String> {
    let rows = headlines.iter().filter_map(|row| {
        let comparison = row.ours.compare(&row.etcd)?;
        (row.is_main || !comparison.is_better).then_some((row, comparison))
    });
    let rows: Vec<_> = rows.collect();
    ensure!(
        !rows.is_empty(),
        "the chart would be empty; run a workload of the summary, such as `loopback`"
    );

    let mut body = String::new();
    for (index, (row, comparison)) in rows.iter().enumerate() {
        let x = index % COLUMNS * (PANEL_WIDTH + COLUMN_GAP);
        let y = index / COLUMNS * PANEL_HEIGHT;
        let panel = panel(row, comparison);
        body += &format!("<g transform=\"translate({x} {y})\">\n{panel}</g>\n");
    }

    let mut y = rows.len().div_ceil(COLUMNS) * PANEL_HEIGHT;
    for line in wrap(caption) {
        y += LINE_HEIGHT;
        body += &text(0, y, "", &line);
    }

    let height = y + LINE_HEIGHT / 2;
    Ok(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" fill=\"{TEXT_COLOR}\" font-size=\"12\" \
         font-family=\"Helvetica, Arial, sans-serif\">\n\
         <title>{OURS} beside {ETCD}</title>\n{body}</svg>\n"
    ))
}

fn panel(row: &Headline, comparison: &Comparison) -> String {
    let title = row.what.replace('`', "");
    let mut panel = text(0, 14, r#" font-weight="bold""#, &title);

    let bars = [(OURS, OURS_COLOR, &row.ours), (ETCD, ETCD_COLOR, &row.etcd)];
    for (index, (system, color, quantity)) in bars.into_iter().enumerate() {
        let share = comparison.shares[index];
        let width = ((share * BAR_WIDTH_MAX as f64).round() as usize).max(1);
        let top = 22 + index * LINE_HEIGHT;

        panel += &text(0, top + 11, "", system);
        panel += &format!(
            "<rect x=\"{NAME_WIDTH}\" y=\"{top}\" width=\"{width}\" height=\"13\" \
             fill=\"{color}\"/>\n"
        );
        panel += &text(NAME_WIDTH + width + 6, top + 11, "", &quantity.shown());
    }

    let (color, word) = if comparison.is_better {
        (OURS_COLOR, "better")
    } else {
        (LOSS_COLOR, "worse")
    };
    let style = format!(r#" text-anchor="end" font-weight="bold" fill="{color}""#);
    panel + &text(PANEL_WIDTH, 33, &style, &verdict(comparison.factor, word))
}

/// Formats a factor of at least 1 with two or more significant digits.
fn verdict(factor: f64, word: &str) -> String {
    match factor {
        ..1.005 => "equal".into(),
        ..1.095 => format!("{factor:.2}× {word}"),
        ..9.95 => format!("{factor:.1}× {word}"),
        _ => format!("{factor:.0}× {word}"),
    }
}

fn text(x: usize, y: usize, attributes: &str, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;");
    format!("<text x=\"{x}\" y=\"{y}\"{attributes}>{content}</text>\n")
}

/// Breaks the caption into lines, because SVG does not.
fn wrap(caption: &str) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in caption.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() < CAPTION_CHARS_MAX => {
                *line += &format!(" {word}");
            }
            _ => lines.push(word.into()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::report::quantity::Quantity;

    fn row(what: &str, ours: Quantity, etcd: Quantity) -> Headline {
        Headline {
            what: what.into(),
            is_main: true,
            ours,
            etcd,
            ..Headline::default()
        }
    }

    fn millis(millis: u64) -> Quantity {
        Quantity::duration(Some(Duration::from_millis(millis)))
    }

    fn rate(rate: f64) -> Quantity {
        Quantity::rate(Some(rate))
    }

    fn drawn(rows: &[Headline]) -> String {
        draw(rows, "").expect("a row has both figures")
    }

    fn bar_widths(svg: &str) -> Vec<usize> {
        let width = |rect: &str| {
            rect.split_once("width=\"")?
                .1
                .split('"')
                .next()?
                .parse()
                .ok()
        };
        let rects = svg.lines().filter(|line| line.starts_with("<rect"));
        rects.filter_map(width).collect()
    }

    #[test]
    fn bars_are_proportional_and_carry_their_figures() {
        let svg = drawn(&[
            row("Claims", rate(8_000.0), rate(4_000.0)),
            row("Read", millis(1), millis(1_000)),
        ]);

        let full = BAR_WIDTH_MAX;
        assert_eq!(bar_widths(&svg), [full, full / 2, 1, full]);
        for figure in ["8,000/s", "4,000/s", "1.00 ms", "1.00 s"] {
            assert!(svg.contains(&format!(">{figure}<")), "{figure}");
        }
    }

    #[test]
    fn more_is_better_only_for_a_rate() {
        let bytes = |bytes| Quantity::bytes(Some(bytes));
        let verdict_is = |ours, etcd, expected: &str| {
            let svg = drawn(&[row("", ours, etcd)]);
            assert!(svg.contains(&format!(">{expected}<")), "{expected}: {svg}");
        };

        verdict_is(rate(300.0), rate(100.0), "3.0× better");
        verdict_is(rate(100.0), rate(103.0), "1.03× worse");
        verdict_is(millis(1), millis(2), "2.0× better");
        verdict_is(millis(420), millis(1), "420× worse");
        verdict_is(bytes(260.0), bytes(180.0), "1.4× worse");
        verdict_is(bytes(180.0), bytes(180.0), "equal");
    }

    #[test]
    fn minor_row_is_drawn_only_if_it_is_lost() {
        let minor = |what, ours| Headline {
            is_main: false,
            ..row(what, millis(ours), millis(2))
        };
        let svg = drawn(&[minor("Won", 1), minor("Lost", 3)]);

        assert!(svg.contains(">Lost<") && svg.contains(LOSS_COLOR));
        assert!(!svg.contains(">Won<"));
    }

    #[test]
    fn chart_without_a_figure_of_etcd_is_refused() {
        assert!(draw(&[row("Claims", rate(1.0), Quantity::default())], "").is_err());
    }

    #[test]
    fn caption_is_escaped_and_wrapped() {
        let caption = format!("R&D <cpu> {}", "word ".repeat(40));
        let svg = draw(&[row("", millis(1), millis(2))], &caption).expect("one row");

        assert!(svg.contains(">R&amp;D &lt;cpu> word"));
        assert_eq!(svg.matches("word").count(), 40);
        assert_eq!(svg.lines().filter(|line| line.contains("word")).count(), 2);
    }

    /// Returns a color's relative luminance, as WCAG defines it.
    fn luminance(color: &str) -> f64 {
        let channel = |at: usize| {
            let level = u8::from_str_radix(&color[at..at + 2], 16).expect("hex digits");
            match f64::from(level) / 255.0 {
                level @ ..=0.04045 => level / 12.92,
                level => ((level + 0.055) / 1.055).powf(2.4),
            }
        };
        0.2126 * channel(1) + 0.7152 * channel(3) + 0.0722 * channel(5)
    }

    /// No color reaches more than 4.35 on both pages.
    #[test]
    fn text_has_contrast_on_light_and_dark_pages() {
        for color in [TEXT_COLOR, OURS_COLOR, LOSS_COLOR] {
            for page in ["#ffffff", "#0d1117"] {
                let ratio = (luminance(color) + 0.05) / (luminance(page) + 0.05);
                assert!(ratio.max(1.0 / ratio) > 4.2, "{color} on {page}");
            }
        }
    }
}
