use std::io::{Cursor, Write};

use super::*;

/// The columns and rows of a table, joined by `|` and ` / `, and its notes.
fn read(
    content: impl AsRef<[u8]>,
    form: FormatOptions,
    wanted: &[&str],
) -> Result<(String, Vec<String>), String> {
    let origin = Origin {
        option: "each-csv",
        name: "f".to_owned(),
    };
    let content = Box::new(Cursor::new(content.as_ref().to_vec()));
    let mut sheet =
        Sheet::open(origin, content, form, wanted).map_err(|failure| failure.to_string())?;
    let columns = sheet.columns.clone();
    let mut rows = vec![
        columns
            .iter()
            .flatten()
            .cloned()
            .collect::<Vec<_>>()
            .join("|"),
    ];
    let mut record = StringRecord::new();
    while sheet
        .next(&mut record)
        .map_err(|failure| failure.to_string())?
        .is_some()
    {
        let named = columns
            .iter()
            .zip(&record)
            .filter(|(name, _)| name.is_some());
        rows.push(named.map(|(_, field)| field).collect::<Vec<_>>().join("|"));
    }
    Ok((rows.join(" / "), sheet.into_notes()))
}

const CLEAN: &str = "sample|reads|lane / A1|a, b.fq|007 / B7|b.fq|3.10";

#[test]
fn every_form_of_a_table_gives_the_same_rows() {
    let table = "sample,reads,lane\nA1,\"a, b.fq\",007\nB7,b.fq,3.10\n";
    let delimited = |delimiter: &str| CLEAN.replace('|', delimiter).replace(" / ", "\n");
    for content in [
        table.to_owned(),
        delimited("\t"),
        delimited(";"),
        delimited("|"),
        format!("sep=;\n{}", delimited(";")),
        table.replace('\n', "\r"),
        table.replace("007\n", "007\r\n"),
        "sample, reads, lane \nA1, \"a, b.fq\" , 007\n  \nB7,\tb.fq, 3.10\n".to_owned(),
        table.replace("007\n", "007,\n,,\n# later\n") + ",,\n",
        format!("# exported, 2024\n# sample,reads,lane\n{table}"),
        format!("Run 5,,\n,,\n{table}"),
        format!("Run 5\nDate,2024-03-01\n\n{table}"),
        format!("[Header],,\nDate,1,\n[Data],,\n{table}[Settings],,\nAdapter,AGAT,\n"),
        format!("{table}sample,reads,lane\n"),
    ] {
        for wanted in [&[][..], &["sample"], &["reads", "lane"]] {
            assert_eq!(
                read(&content, FormatOptions::default(), wanted).unwrap().0,
                CLEAN,
                "{content:?} {wanted:?}"
            );
        }
    }
}

#[test]
fn a_workbook_gives_the_sheet_with_the_wanted_columns() {
    let (rows, notes) = read(
        include_bytes!("fixtures/samples.xlsx"),
        FormatOptions::default(),
        &["sample"],
    )
    .unwrap();
    assert_eq!(
        rows,
        "sample|dose|day|ok / A1|0.3|2024-03-01|TRUE / 007|12|2024-03-02 08:30:00|FALSE"
    );
    assert_eq!(notes[0], "`f` has 2 sheets; only `Samples` is read");
    assert!(
        read(b"PK\x03\x04broken", FormatOptions::default(), &[])
            .unwrap_err()
            .contains("not a workbook")
    );
}

#[test]
fn the_wanted_columns_find_the_header() {
    let rows = |content: &str, wanted| read(content, FormatOptions::default(), wanted).unwrap().0;
    assert_eq!(
        rows("Samples of May\nsample\nA;1\n", &["sample"]),
        "sample / A;1"
    );
    assert_eq!(
        rows(
            "# map\n#SampleID\tBarcode\nA1\tAGT\n",
            &["SampleID", "barcode"]
        ),
        "SampleID|barcode / A1|AGT"
    );
    assert_eq!(
        rows("in,,out\na,b,c\n1,2,3\n", &["a", "c"]),
        "a|b|c / 1|2|3"
    );
    assert_eq!(rows("n,N\n1,2\n", &["N"]), "n|N / 1|2");
    assert_eq!(
        rows(
            "[Header]\n[BCL_Data]\nid,lane\nA,1\n[Cloud_Data]\nid,kit\nA,x\n",
            &["kit"]
        ),
        "id|kit / A|x"
    );
}

#[test]
fn what_is_ambiguous_is_refused_until_the_user_decides() {
    let sections = "[Header]\n[BCL_Data]\nid,lane\nA,1\n[Cloud_Data]\nid,kit\nA,x\n";
    for (content, message, form, expected) in [
        (
            sections,
            "f:5: both [BCL_Data] and [Cloud_Data]",
            FormatOptions {
                header_row: Some(3),
                delimiter: None,
            },
            "id|lane / A|1",
        ),
        (
            "id\tsize\nA\t\"5\nB\t6\"\n",
            "f:2: the quotes here and on line 3",
            FormatOptions {
                header_row: None,
                delimiter: Some(b'\t'),
            },
            "id|size / A|5\nB\t6",
        ),
        (
            "id;dose\nA;0,5\n",
            "f:2: `0,5` looks like a number",
            FormatOptions {
                header_row: None,
                delimiter: Some(b';'),
            },
            "id|dose / A|0,5",
        ),
        (
            "May\n2023,2024\n1,2\n",
            "f:2: 2 fields, but the header has 1",
            FormatOptions {
                header_row: Some(2),
                delimiter: None,
            },
            "2023|2024 / 1|2",
        ),
    ] {
        let refused = read(content, FormatOptions::default(), &[]).unwrap_err();
        assert!(refused.contains(message), "{refused}");
        assert_eq!(read(content, form, &[]).unwrap().0, expected);
    }
}

#[test]
fn a_header_needs_a_name() {
    let form = FormatOptions {
        header_row: Some(1),
        delimiter: Some(b','),
    };
    assert!(
        read(",\n", form, &[])
            .unwrap_err()
            .contains("f:1: no column has a name")
    );
}

#[test]
fn a_guess_and_a_doubtful_row_get_a_note() {
    for (content, note) in [
        ("Run 5\na,b\n1,2\n", "f:2 is read as the header"),
        ("a,b\n1,2\n#3,4\n", "f:3: a row that begins with `#`"),
        (
            "a,b\nx,2\nTotal,2\n",
            "f:3: this looks like a row of totals",
        ),
        ("a,b\n,(kg)\nx,2\n", "f:2: this looks like a row of units"),
        ("a,b\nx\0,2\n", "f:2: a value has a NUL"),
        ("a,b\n#N/A,\n", "f:2: `#N/A` is a spreadsheet's error"),
        ("a,b\nx,\"1\ny,2\"\n", "f:2: the quotes here and on line 3"),
        ("a,b\n,kg\nx,2\n", "f:2: this looks like a row of units"),
        ("a,b\nx\u{a0},2\n", "f:2: a value has a no-break"),
    ] {
        let (_, notes) = read(content, FormatOptions::default(), &[]).unwrap();
        assert!(notes.len() == 1, "{notes:?}");
        assert!(notes[0].starts_with(note), "{notes:?}");
    }
    assert_eq!(
        read("# why\na,b\n1,2\n", FormatOptions::default(), &[])
            .unwrap()
            .1,
        [""; 0]
    );
}

/// Each file is named after the library that wrote it. It has a merged title, a merged cell, a number in the format `000`
/// (text in `.xls`), an error, a hidden row and a column of formulas.
#[test]
fn a_workbook_gives_what_a_spreadsheet_shows_or_says_why_not() {
    for (content, stored, is_certain) in [
        (&include_bytes!("fixtures/openpyxl.xlsx")[..], "", true),
        (include_bytes!("fixtures/xlsxwriter.xlsx"), "0", true),
        (include_bytes!("fixtures/odfpy.ods"), "", true),
        (include_bytes!("fixtures/xlwt.xls"), "", false),
    ] {
        let (rows, notes) = read(content, FormatOptions::default(), &["group", "dose"]).unwrap();
        assert_eq!(
            rows,
            "group|id|dose|twice / a & b|007|1|? / a & b|8|#N/A|? / c|9|3|?".replace('?', stored)
        );
        let expected = [
            "f:4: `#N/A`",
            "f:3: the formula in column `twice`",
            "f:5: this row is hidden",
            "f:2 is read",
        ];
        assert!(notes.len() == 4, "{notes:?}");
        assert!(
            notes
                .iter()
                .zip(expected)
                .all(|(note, start)| note.starts_with(start)),
            "{notes:?}"
        );
        let used = read(content, FormatOptions::default(), &["twice"]);
        assert_eq!(
            used.is_err_and(|message| message.contains("`twice` was never calculated")),
            is_certain
        );
    }
}

#[test]
fn repeated_cells_are_counted_before_they_are_expanded() {
    let repeated = |rows: u32, columns: u32, text: &str| {
        let mut file = zip::ZipWriter::new(Cursor::new(Vec::new()));
        file.start_file("content.xml", zip::write::SimpleFileOptions::default())
            .unwrap();
        let cell =
            format!("<table-cell number-columns-repeated='{columns}'><p>{text}</p></table-cell>");
        write!(
            file,
            "<table><table-row number-rows-repeated='{rows}'>{cell}</table-row></table>"
        )
        .unwrap();
        read(
            file.finish().unwrap().into_inner(),
            FormatOptions::default(),
            &[],
        )
    };
    assert_eq!(
        repeated(3, 1, "a<s c='2'/>b").unwrap().0,
        "a  b / a  b / a  b"
    );
    assert!(
        repeated(u32::MAX, u32::MAX, "a")
            .unwrap_err()
            .contains("20000000 cells")
    );
    assert!(
        repeated(1_000_000, 1, &"a".repeat(1_000))
            .unwrap_err()
            .contains("256 MiB")
    );
    assert!(
        repeated(1, 1, "a<s c='4000000000'/>")
            .unwrap_err()
            .contains("1 MiB")
    );
}
