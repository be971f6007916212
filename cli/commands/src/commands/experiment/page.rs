//! Renders all plots of an experiment as one self-contained HTML page.

use std::error::Error;
use std::fmt::Write as _;

use super::drawing;
use super::results::Results;

const STYLE: &str = "body{font:15px system-ui,sans-serif;max-width:880px;margin:24px auto;\
    padding:0 12px;color:#222}h1{font-size:22px}h2{font-size:16px;margin:28px 0 4px}\
    svg{max-width:100%;height:auto}.slices \
    svg{max-width:49%}";

pub(super) fn render(results: &Results) -> Result<String, Box<dyn Error + Send + Sync>> {
    let name = escape(&results.experiment);
    let metric = escape(&results.metric);
    let extreme = if results.maximizes { "greatest" } else { "least" };
    let mut page = format!(
        "<!doctype html><html lang=\"en\"><meta \
         charset=\"utf-8\"><title>{name}</title><style>{STYLE}</style><h1>{name}: the {extreme} \
         {metric} of {} trials</h1>",
        results.trials.len()
    );

    let mut add = |title: &str, class: &str, drawings: &str| {
        let _ = write!(page, "<h2>{title}</h2><div class=\"{class}\">{drawings}</div>");
    };
    add("History: every trial, and the best until then", "", &drawing::history(results)?);
    add(
        "Parallel coordinates: a line for each trial, the best tenth in colour",
        "",
        &drawing::parallel(results)?,
    );

    let slices: Result<Vec<String>, _> =
        results.parameters.iter().map(|parameter| drawing::slice(results, parameter)).collect();
    add("Slices: the result by the value of each parameter", "slices", &slices?.concat());
    let title = "Importance: the share of the differences that each parameter accounts for";
    if results.importance().is_empty() {
        add(title, "", "The trials do not show this yet.")
    } else {
        add(title, "", &drawing::importance(results)?)
    }

    Ok(page)
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::results;
    use super::*;

    #[test]
    fn the_page_has_all_plots_and_texts_stay_texts() {
        let page = render(&results()).expect("it can be drawn");
        assert_eq!(page.matches("<svg").count(), 5);
        assert!(page.contains("&lt;tune&gt;: the least loss of 40 trials"));
        assert!(page.contains("&lt;a&gt;") && !page.contains("<a>") && !page.contains("<tune>"));
        assert!(
            !page.contains("http:")
                || page.matches("http").count() == page.matches("w3.org").count()
        );
    }
}
