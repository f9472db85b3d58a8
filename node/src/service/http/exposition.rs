//! The two text formats that Prometheus reads. The scraper's `Accept` header selects one.

use std::fmt::Write;

/// Content type of Prometheus' text format, the default:
/// <https://prometheus.io/docs/instrumenting/exposition_formats/>.
pub const PLAIN: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Content type of OpenMetrics: <https://prometheus.io/docs/specs/om/open_metrics_spec/>.
pub const OPEN: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Whether a scraper accepts OpenMetrics.
pub fn is_open(accept: &str) -> bool {
    accept.contains("application/openmetrics-text")
}

/// Converts OpenMetrics to Prometheus' text format, in which a family has the name of its samples, an info is a
/// gauge, and there are no `UNIT` and `EOF` lines.
pub fn plain(open: &str) -> String {
    let (mut text, mut help) = (String::with_capacity(open.len()), None);
    for line in open.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ').map(|(_, help)| help);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            let (end, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            // Writing to a `String` cannot fail.
            let _ = help.take().map(|help| writeln!(text, "# HELP {name}{end} {help}"));
            let _ = writeln!(text, "# TYPE {name}{end} {kind}");
        } else if !line.starts_with("# ") {
            text.push_str(line);
            text.push('\n');
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_format_names_families_after_their_samples() {
        let open = "# HELP cairn_build The program.\n# TYPE cairn_build info\ncairn_build_info{version=\"1\"} 1\n\
                    # HELP x_bytes All.\n# TYPE x_bytes counter\n# UNIT x_bytes bytes\nx_bytes_total{to=\"a b\"} 5\n\
                    # HELP y Now.\n# TYPE y gauge\ny 2\n# EOF\n";
        let expected = "# HELP cairn_build_info The program.\n# TYPE cairn_build_info gauge\ncairn_build_info{version=\"1\"} 1\n\
                        # HELP x_bytes_total All.\n# TYPE x_bytes_total counter\nx_bytes_total{to=\"a b\"} 5\n\
                        # HELP y Now.\n# TYPE y gauge\ny 2\n";
        assert_eq!(plain(open), expected);
    }
}
