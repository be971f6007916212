"""An MkDocs hook that reports the pages which the manual's index omits.

A folder with a `README.md`, such as that of the error codes, has that page as its own index.
"""

from __future__ import annotations

import logging
import posixpath
import re

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files

_LOG = logging.getLogger("mkdocs.hooks.complete_index")
_MAIN_INDEX = "index.md"
_LINKED_PAGE = re.compile(r"\]\(([^\s)#]+\.md)[#)]")


def _linked_pages(index: File) -> set[str]:
    folder = posixpath.dirname(index.src_uri)
    links = _LINKED_PAGE.findall(index.content_string)
    return {posixpath.normpath(posixpath.join(folder, link)) for link in links}


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Warns of each page that its index does not link to, which fails a strict build."""
    pages = {file.src_uri: file for file in files.documentation_pages() if not file.generated_by}
    for path in sorted(pages.keys() - {_MAIN_INDEX}):
        index = posixpath.join(posixpath.dirname(path), "README.md")
        if index == path or index not in pages:
            index = _MAIN_INDEX
        if path not in _linked_pages(pages[index]):
            _LOG.warning("docs/%s does not link to %s", index, path)
