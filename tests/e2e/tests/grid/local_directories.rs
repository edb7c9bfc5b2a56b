//! What tasks get of a local directory.

use e2e::Grid;

#[test]
fn no_upload_has_the_bookkeeping_of_a_fetch() {
    let grid = Grid::shared();

    let listed = grid.shell(
        "set -e; mkdir -p res/.millgrid-kept/1 res/.millgrid-partial
         touch res/{a,.millgrid-kept/1/a,.millgrid-partial/a,.millgrid-fetch.json}
         millgrid cp -r res s3://dev/bookkeeping/
         millgrid run --ship res --in res:in --in s3://dev/bookkeeping/:copied -- find . ! -type d | sort",
    );
    assert_eq!(listed.ok().stdout, "./a\n./copied/a\n./in/a\n");
}
