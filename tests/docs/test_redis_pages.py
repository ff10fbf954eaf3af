"""A worker refuses a stock Redis, so a page that names a local one must show how to start it."""

from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_each_page_with_a_local_redis_shows_how_to_start_it():
    pages = [ROOT / "README.md", *ROOT.glob("docs/**/*.md"), *ROOT.glob("examples/*/README.md"), *ROOT.glob("examples/*/*.toml")]
    texts = {str(page.relative_to(ROOT)): page.read_text(encoding="utf-8") for page in pages}
    local = {name: text for name, text in texts.items() if "redis://localhost" in text}
    assert "README.md" in local
    assert [name for name, text in local.items() if "redis-server --appendonly yes" not in text] == []
