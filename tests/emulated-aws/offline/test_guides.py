"""The facts about AWS in the guides that no story can check."""

import re

from emulator import REPOSITORY


def test_no_first_example_names_a_region_that_a_new_account_may_lack():
    for page in ["README.md", "docs/tutorial.md", "docs/deploy/aws.md"]:
        first = re.search(r"^millgrid aws up .*", (REPOSITORY / page).read_text(), re.M)
        assert first and "--region" not in first[0], page


def test_the_steps_for_eks_install_the_driver_for_its_volumes():
    assert "aws-ebs-csi-driver" in (REPOSITORY / "docs/deploy/kubernetes.md").read_text()
