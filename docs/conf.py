"""Sphinx with MyST. A warning is an error (`make docs`)."""

import re
from importlib.metadata import version as installed
from pathlib import Path

project = "jmsclient"
author = "the jmsclient maintainers"
copyright = "the jmsclient maintainers"  # noqa: A001  Sphinx reads it by this name
release = installed("jmsclient")
version = release

extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]
exclude_patterns = ["_build"]
html_theme = "furo"
html_title = f"jmsclient {release}"
html_static_path = ["_static"]
html_search_scorer = str(Path(__file__).with_name("search_scorer.js"))
html_css_files = ["custom.css"]

myst_enable_extensions = ["colon_fence", "deflist"]
myst_heading_anchors = 3

default_role = "code"  # docstrings write `names` the way Markdown does
napoleon_numpy_docstring = False  # a second parser would undo keep_attribute_summary
autodoc_member_order = "bysource"
autodoc_typehints = "description"
autodoc_typehints_description_target = "documented"
# No default for `members`: it would override the member lists in the reference and expose internal methods.


def keep_attribute_summary(app, what, name, obj, options, lines):
    """Prepend an empty type, because napoleon reads an attribute's text up to the first colon, as in "Default: 1", as its type."""
    if what in ("attribute", "property") and lines and lines[0]:
        lines[0] = f": {lines[0]}"


def add_navigation(app, docname, source):
    """Derive the sidebar from the links in the index pages, so that those pages stay plain Markdown."""
    parts = {"reference/api": [("", ["api/index"])]}.get(docname, [])
    if docname == "index":
        rows = re.findall(r"^\| (.+?) \| (\[.+) \|$", source[0], re.MULTILINE)
        parts = [(f":caption: {caption}\n", re.findall(r"\]\((.+?)\.md\)", links)) for caption, links in rows]
    elif re.fullmatch(r"contributing/(\w+/)?index", docname):
        parts = [("", re.findall(r"^- \[.+\]\((.+)\.md\)$", source[0], re.MULTILINE))]
    for caption, pages in parts:
        source[0] += f"\n```{{toctree}}\n:hidden:\n{caption}\n" + "\n".join(pages) + "\n```\n"


def link_outside_pages(app, docname, source):
    """Link Markdown files outside docs/, such as an example's README, as downloads. MyST would look for them among the pages."""

    def link(match):
        target = (Path(app.srcdir) / docname).parent.joinpath(match[1]).resolve()
        return f"](path:{match[1]})" if target.is_file() and not target.is_relative_to(app.srcdir) else match[0]

    source[0] = re.sub(r"\]\((\.\./[\w./-]+\.md)(#[\w-]+)?\)", link, source[0])


def setup(app):
    app.connect("source-read", add_navigation)
    app.connect("source-read", link_outside_pages)
    app.connect("autodoc-process-docstring", keep_attribute_summary, priority=400)  # before napoleon
