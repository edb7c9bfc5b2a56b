use super::*;

/// The columns and rows of a table, joined by `|` and ` / `, and its notes.
fn read(content: impl AsRef<[u8]>, form: FormatOptions, wanted: &[&str]) -> Result<(String, Vec<String>), String> {
    let origin = Origin { option: "each-csv", name: "f".to_owned() };
    let content = Box::new(Cursor::new(content.as_ref().to_vec()));
    let mut sheet = Sheet::open(origin, content, form, wanted).map_err(|failure| failure.to_string())?;
    let columns = sheet.columns.clone();
    let (mut rows, mut record) =
        (vec![columns.iter().flatten().cloned().collect::<Vec<_>>().join("|")], StringRecord::new());
    while sheet.next(&mut record).map_err(|failure| failure.to_string())?.is_some() {
        let named = columns.iter().zip(&record).filter(|(name, _)| name.is_some());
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
            assert_eq!(read(&content, FormatOptions::default(), wanted).unwrap().0, CLEAN, "{content:?} {wanted:?}");
        }
    }
}

#[test]
fn a_workbook_gives_the_sheet_with_the_wanted_columns() {
    let (rows, notes) = read(include_bytes!("samples.xlsx"), FormatOptions::default(), &["sample"]).unwrap();
    assert_eq!(rows, "sample|dose|day|ok / A1|0.3|2024-03-01|TRUE / 007|12|2024-03-02 08:30:00|FALSE");
    assert_eq!(notes[0], "`f` has 2 sheets; only `Samples` is read");
    assert!(read(b"PK\x03\x04broken", FormatOptions::default(), &[]).unwrap_err().contains("not a workbook"));
}

#[test]
fn the_wanted_columns_find_the_header() {
    let rows = |content: &str, wanted| read(content, FormatOptions::default(), wanted).unwrap().0;
    assert_eq!(rows("Samples of May\nsample\nA;1\n", &["sample"]), "sample / A;1");
    assert_eq!(rows("# map\n#SampleID\tBarcode\nA1\tAGT\n", &["SampleID", "barcode"]), "SampleID|barcode / A1|AGT");
    assert_eq!(rows("in,,out\na,b,c\n1,2,3\n", &["a", "c"]), "a|b|c / 1|2|3");
    assert_eq!(rows("n,N\n1,2\n", &["N"]), "n|N / 1|2");
    assert_eq!(rows("[Header]\n[BCL_Data]\nid,lane\nA,1\n[Cloud_Data]\nid,kit\nA,x\n", &["kit"]), "id|kit / A|x");
}

#[test]
fn what_is_ambiguous_is_refused_until_the_user_decides() {
    let sections = "[Header]\n[BCL_Data]\nid,lane\nA,1\n[Cloud_Data]\nid,kit\nA,x\n";
    for (content, message, form, expected) in [
        (
            sections,
            "f:5: both [BCL_Data] and [Cloud_Data]",
            FormatOptions { header_row: Some(3), delimiter: None },
            "id|lane / A|1",
        ),
        (
            "id;dose\nA;0,5\n",
            "f:2: `0,5` looks like a number",
            FormatOptions { header_row: None, delimiter: Some(b';') },
            "id|dose / A|0,5",
        ),
        (
            "May\n2023,2024\n1,2\n",
            "f:2: 2 fields, but the header has 1",
            FormatOptions { header_row: Some(2), delimiter: None },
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
    let form = FormatOptions { header_row: Some(1), delimiter: Some(b',') };
    assert!(read(",\n", form, &[]).unwrap_err().contains("f:1: no column has a name"));
}

#[test]
fn a_guess_and_a_doubtful_row_get_a_note() {
    for (content, note) in [
        ("Run 5\na,b\n1,2\n", "f:2 is read as the header"),
        ("a,b\n1,2\n#3,4\n", "f:3: a row that begins with `#`"),
        ("a,b\nx,2\nTotal,2\n", "f:3: this looks like a row of totals"),
        ("a,b\n,(kg)\nx,2\n", "f:2: this looks like a row of units"),
        ("a,b\n,kg\nx,2\n", "f:2: this looks like a row of units"),
        ("a,b\nx\u{a0},2\n", "f:2: a value has a no-break"),
    ] {
        let (_, notes) = read(content, FormatOptions::default(), &[]).unwrap();
        assert!(notes.len() == 1 && notes[0].starts_with(note), "{notes:?}");
    }
    assert_eq!(read("# why\na,b\n1,2\n", FormatOptions::default(), &[]).unwrap().1, [""; 0]);
}
