"""An MkDocs hook that makes links out of the manual work on its site.

Each file or folder of the repository that a page links to becomes a page below `repository/`. So
does every Markdown file outside the manual, which lets MkDocs check its links and anchors too.
"""

from __future__ import annotations

import logging
import posixpath
import re
import subprocess
from pathlib import Path, PurePosixPath
from urllib.parse import quote, unquote, urlsplit

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

_LOG = logging.getLogger("mkdocs.hooks.repository_links")
_MANUAL = "docs/"
_COPIES = "repository/"
_IMAGE_SUFFIXES = (".gif", ".jpg", ".png", ".svg")
# Code comes first, so that what looks like a link inside it stays as it is.
_CODE_OR_LINK = re.compile(
    r"""
    ^[ ]*(?P<fence>`{3,})(?s:.*?)^[ ]*(?P=fence)
    | (?P<ticks>`+)(?s:.+?)(?P=ticks)
    | (?P<start>\]\(|^\[[^\]\n]+\]:[ ]+)(?P<url>[^\s)]+)
    """,
    re.MULTILINE | re.VERBOSE,
)


class _Repository:
    """The files that git does not ignore. Paths are relative to the root."""

    def __init__(self, root: Path) -> None:
        self.root = root
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        listing = subprocess.check_output(command, cwd=root, encoding="utf-8")
        self.files = {path for path in listing.split("\0") if (root / path).is_file()}
        self.folders = {str(up) for path in self.files for up in PurePosixPath(path).parents}
        self.wanted = {
            path for path in self.files if path.endswith(".md") and not path.startswith(_MANUAL)
        }
        """The paths outside the manual that need a place on the site."""

    def rewrite_links(self, markdown: str, source: str) -> str:
        """Returns the text of the file `source` with links that work at its place on the site."""

        def replace(match: re.Match[str]) -> str:
            if match["url"] is None:
                return match[0]
            return match["start"] + self._site_url(match["url"], source)

        return _CODE_OR_LINK.sub(replace, markdown)

    def page(self, path: str) -> str:
        """Returns the Markdown that shows a file or folder."""
        if path in self.folders:
            entries = [p for p in self.files | self.folders if posixpath.dirname(p) == path]
            lines = [f"# `{path}/`", ""]
            for entry in sorted(entries):
                relative = posixpath.relpath(entry, posixpath.dirname(path) or ".")
                lines.append(f"- [`{posixpath.basename(entry)}`]({quote(relative)})")
            return self.rewrite_links("\n".join(lines), path)

        try:
            text = (self.root / path).read_text(encoding="utf-8")
        except UnicodeDecodeError:
            return f"# `{path}`\n\nThis file is not text. It is in the repository."
        if path.endswith(".md"):
            return self.rewrite_links(text, path)
        fence = "```" + max(re.findall("`+", text), key=len, default="")
        language = PurePosixPath(path).suffix[1:] or "text"
        return f"# `{path}`\n\n{fence}{language}\n{text.rstrip()}\n{fence}\n"

    def _site_url(self, url: str, source: str) -> str:
        parts = urlsplit(url)
        if parts.scheme or not parts.path or url.startswith("/"):
            return url

        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), unquote(parts.path)))
        if target not in self.files and target not in self.folders:
            _LOG.warning("%s links to %s, which is not in the repository", source, url)
            return "#"
        if f"{target}/".startswith(_MANUAL):
            indexes = [f"{target}/index.md", f"{target}/README.md"]
            target = next((index for index in indexes if index in self.files), target)
        else:
            self.wanted.add(target)

        relative = posixpath.relpath(_site_path(target), posixpath.dirname(_site_path(source)))
        # Other files have no anchors on the site; GitHub's name lines.
        if parts.fragment and target.endswith(".md"):
            return f"{quote(relative)}#{parts.fragment}"
        return quote(relative)


def _site_path(path: str) -> str:
    if path.startswith(_MANUAL):
        return path.removeprefix(_MANUAL)
    if path.endswith((".md", *_IMAGE_SUFFIXES)):
        return _COPIES + path
    return f"{_COPIES}{path}.md"


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Rewrites the links of the pages, and adds what they lead to."""
    repository = _Repository(Path(config.config_file_path).parent)
    for file in files.documentation_pages():
        file.content_string = repository.rewrite_links(file.content_string, _MANUAL + file.src_uri)

    added: set[str] = set()
    while missing := repository.wanted - added:
        for path in sorted(missing):
            if path.endswith(_IMAGE_SUFFIXES):
                content = (repository.root / path).read_bytes()
            else:
                content = repository.page(path).encode()
            copy = File.generated(config, _site_path(path), content=content)
            copy.inclusion = InclusionLevel.NOT_IN_NAV
            files.append(copy)
        added |= missing


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> None:
    """Keeps the copies that are not in the navigation out of the search."""
    if page.file.src_uri.startswith(_COPIES) and page.parent is None:
        page.meta["search"] = {"exclude": True}
