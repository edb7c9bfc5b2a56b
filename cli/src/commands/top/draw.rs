//! The model of `top` on a screen of any size. Text from the grid gets there as a [`Table`] or through [`line`], and both
//! replace control characters.

use cli_base::{
    grammar::words::Word,
    terminal,
    tracking::live_list::LiveJobList,
    view::{
        details, job,
        table::{GAP, Table},
    },
};
use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    style::{Color, Style, Stylize},
    text::{Line, Span},
    widgets::{self, Block, Borders, Cell, Paragraph, Row},
};

use super::model::{Model, OpenedJob, Tab};

/// The width from which queues, workers and pools are shown in a sidebar.
const WIDE_LAYOUT_COLUMNS: u16 = 170;
const SIDEBAR_COLUMNS: u16 = 84;
/// Groups of failures above the tasks of a job.
const SHOWN_FAILURE_GROUPS: usize = 4;

/// Draws everything.
pub fn screen(frame: &mut Frame, model: &Model, board: &LiveJobList, coloured: bool) {
    let heights = [
        Constraint::Length(1),
        Constraint::Fill(1),
        Constraint::Length(1),
    ];
    let [head, body, foot] = Layout::vertical(heights).areas(frame.area());

    frame.render_widget(tab_bar(model), head);

    let mut panes = Panes {
        frame,
        model,
        board,
        coloured,
    };
    let key_help = panes.body(body);

    let trouble = model.silence.as_ref().or(model.refusal.as_ref());
    let footer = match trouble {
        Some(trouble) => line(trouble).bold().reversed(),
        None => line(key_help),
    };
    frame.render_widget(footer, foot);
}

/// The tabs with their keys, followed by the grid's summary.
fn tab_bar(model: &Model) -> Line<'static> {
    let mut spans = Vec::new();
    for tab in Tab::ALL {
        let label = Span::from(format!(" {} {} ", tab as usize + 1, tab.name()));
        let is_current = tab == model.tab;
        spans.push(if is_current { label.reversed() } else { label });
    }

    spans.push(Span::from(format!("  {}", model.summary)));
    Line::from(spans)
}

fn line(text: &str) -> Line<'static> {
    Line::from(terminal::one_line(text).into_owned())
}

struct Panes<'a, 'f> {
    frame: &'a mut Frame<'f>,
    model: &'a Model,
    board: &'a LiveJobList,
    coloured: bool,
}

impl Panes<'_, '_> {
    /// Draws the view that the user is in, and returns the help for its keys.
    fn body(&mut self, area: Rect) -> &'static str {
        match self.model.opened {
            Some(OpenedJob {
                job_id,
                log: Some(index),
                ..
            }) => {
                self.log(area, &format!("Log of {job_id}.{index}"));
                "arrows scroll   End follow   Esc back   q quit"
            }
            Some(opened) => {
                self.job(area, opened);
                "arrows select   Enter log   f failed   r running   Esc back   q quit"
            }
            None if self.model.tab == Tab::Jobs => {
                self.overview(area);
                "arrows select   Enter tasks   a active or all   1-4 lists   q quit"
            }
            None => {
                self.list(area, self.model.tab.name());
                "arrows scroll   1-4 lists   q quit"
            }
        }
    }

    fn overview(&mut self, mut area: Rect) {
        if area.width >= WIDE_LAYOUT_COLUMNS {
            let [jobs, side] =
                Layout::horizontal([Constraint::Fill(1), Constraint::Length(SIDEBAR_COLUMNS)])
                    .spacing(3)
                    .areas(area);
            let parts: [Rect; 3] = Layout::vertical([2, 3, 2].map(Constraint::Fill)).areas(side);
            for (tab, part) in [Tab::Queues, Tab::Workers, Tab::Pools]
                .into_iter()
                .zip(parts)
            {
                self.table(part, tab.name(), self.model.table_of(tab, self.board), None);
            }
            area = jobs;
        }
        self.list(area, &self.model.title_of(Tab::Jobs, self.board));
    }

    fn job(&mut self, area: Rect, opened: OpenedJob) {
        let Some(job) = &self.model.job else {
            self.heading(area, &format!("job {}", opened.job_id));
            return;
        };
        let area = self.heading(area, &details::title(job, Some(area.width.into())));
        let mut lines = vec![details::progress(job, 40)];
        let facts = job::facts(job)
            .into_iter()
            .filter(|(name, _)| ["held", "tasks", "warning", "needs"].contains(name));
        lines.extend(facts.map(|(name, value)| format!("{name} {value}")));
        lines.extend(
            details::largest_first(job)
                .into_iter()
                .take(SHOWN_FAILURE_GROUPS)
                .map(details::failure),
        );
        let [above, below] =
            Layout::vertical([Constraint::Length(lines.len() as u16), Constraint::Fill(1)])
                .areas(area);
        self.frame.render_widget(
            Paragraph::new(lines.iter().map(|text| line(text)).collect::<Vec<_>>()),
            above,
        );
        let only = opened
            .only
            .and_then(Word::word)
            .map(|state| format!(", {state} only"))
            .unwrap_or_default();
        let more = if self.model.more_tasks {
            ", from the beginning of the array"
        } else {
            ""
        };
        self.list(below, &format!("Tasks{only}{more}"));
    }

    fn log(&mut self, area: Rect, title: &str) {
        let log = &self.model.log;
        let area = self.heading(
            area,
            &format!(
                "{title}{}",
                if log.back > 0 { ", scrolled back" } else { "" }
            ),
        );
        let lines = log.lines();
        let page_lines = usize::from(area.height);
        self.model.page.set(page_lines);
        let visible = lines
            .iter()
            .skip(lines.len().saturating_sub(page_lines + log.back))
            .take(page_lines);
        self.frame.render_widget(
            Paragraph::new(visible.map(|text| line(text)).collect::<Vec<_>>())
                .scroll((0, log.left)),
            area,
        );
    }

    fn list(&mut self, area: Rect, title: &str) {
        let (table, selected) = self.model.list(self.board);
        self.model.page.set(rows_in(area));
        self.table(area, title, table, Some(selected));
    }

    /// Draws the page of a table that has the selected row. Columns without room are left out from the right.
    fn table(&mut self, area: Rect, title: &str, mut table: Table, selected: Option<usize>) {
        let page_lines = rows_in(area);
        let count = table.rows.len();
        let first = selected.unwrap_or_default() / page_lines * page_lines;
        table.rows = table
            .rows
            .into_iter()
            .skip(first)
            .take(page_lines)
            .collect();

        let title = if count > page_lines {
            let last = first + table.rows.len();
            format!("{title} ({}-{last} of {count})", first + 1)
        } else {
            format!("{title} ({count})")
        };
        let area = self.heading(area, &title);

        let max_width = usize::from(area.width);
        while !table.fit(max_width) && table.headers.len() > 1 {
            table.headers.pop();
        }

        let mut rows = Vec::new();
        for (at, texts) in table.rows.iter().enumerate() {
            let row = self.row(&table, texts);
            let is_selected = selected == Some(first + at);
            rows.push(if is_selected { row.reversed() } else { row });
        }

        let widths = table
            .widths()
            .into_iter()
            .map(|width| width.min(max_width) as u16);
        let widget = widgets::Table::new(rows, widths)
            .header(Row::new(table.headers.clone()).bold())
            .column_spacing(GAP as u16);
        self.frame.render_widget(widget, area);
    }

    /// One row of a table, with a cell for each column that has a header.
    fn row(&self, table: &Table, texts: &[String]) -> Row<'static> {
        let mut cells = Vec::new();
        for (column, text) in texts.iter().take(table.headers.len()).enumerate() {
            let style = match table.colour(column, text) {
                Some(colour) if self.coloured => Style::new().fg(Color::Indexed(colour)),
                _ => Style::new(),
            };
            cells.push(Cell::from(text.clone()).style(style));
        }
        Row::new(cells)
    }

    /// Draws a rule with a title; returns the room below it.
    fn heading(&mut self, area: Rect, title: &str) -> Rect {
        let block = Block::new()
            .borders(Borders::TOP)
            .title(line(&format!("{title} ")).bold());
        self.frame.render_widget(&block, area);
        block.inner(area)
    }
}

/// Rows of a table below its heading and its header; at least 1.
fn rows_in(area: Rect) -> usize {
    area.height.saturating_sub(2).max(1).into()
}
