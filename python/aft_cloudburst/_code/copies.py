"""Decides what becomes of the classes that a pickle carries as copies.

Cloudpickle writes such a class in two steps: it makes an empty class, and then sets its attributes. If
the reader has that class, the first step gives the reader's class, and the second one is dropped.
"""

import functools
import os
from typing import Any, Callable, Dict, List, Optional, Set, Tuple

from . import survey
from .classes import Classes, copy_under, tracked_class


class Copies:
    """The copies in one pickle of a value."""

    def __init__(self, pickled: bytes, classes: Classes) -> None:
        self._pickled = pickled
        self._classes = classes
        self._outlines: Optional[Dict[str, List[survey.Outline]]] = None
        #: The reader's classes whose copies the pickle has begun, and has not yet completed.
        self._originals: Set[type] = set()
        #: Whether a class has slots. A named tuple has only an empty list of them.
        self.has_slots = False
        if b"__slots__" in pickled and b"_make_skeleton_class" in pickled:
            self._outlines = survey.outlines_of(pickled)
            self.has_slots = any(outline.slots for same in self._outlines.values() for outline in same)

    @property
    def is_dropping(self) -> bool:
        """Whether the pickle is in the middle of a copy that the reader does not need."""
        return bool(self._originals)

    def make_class(
        self, make: Any, metaclass: Any, name: str, bases: Any, members: Any, *rest: Any
    ) -> type:
        """Take the place of cloudpickle's function for an empty class."""
        tracking_id, *extra = rest
        needs_outline = "__module__" not in members or self.has_slots
        outline = self._next_outline(name) if needs_outline else survey.Outline()
        module = members.get("__module__", outline.module)
        # Without its slots, a copy would write objects that the original class cannot read.
        if outline.slots and isinstance(outline.slots, (str, tuple, list)):
            members = {**members, "__slots__": outline.slots}
        new = functools.partial(make, metaclass, name, bases, members, None, *extra)
        return self._begin(_Copy(module, name, False, bases, tracking_id), new)

    def make_enum(self, make: Any, bases: Any, name: str, qualname: str, *rest: Any) -> type:
        """Take the place of its function for an enum."""
        members, module, tracking_id, *extra = rest
        new = functools.partial(make, bases, name, qualname, members, module, None, *extra)
        return self._begin(_Copy(module, qualname, True, bases, tracking_id), new)

    def call_metaclass(self, metaclass: Any, name: str, bases: Any, members: Any) -> type:
        """Take the place of the call with which its first versions make an empty class."""
        new = functools.partial(metaclass, name, bases, members)
        return self._begin(_Copy(self._next_outline(name).module, name, False, bases, None), new)

    def fill(self, fill: Any, begun: type, state: Any) -> Any:
        """Take the place of its function that sets the attributes."""
        if begun not in self._originals:
            return fill(begun, state)
        self._originals.remove(begun)
        return begun

    def _begin(self, copy: "_Copy", new: Callable[[], type]) -> type:
        original = self._find_original(copy)
        # A class that is made at run time may have the name of its base.
        if original is None or original in copy.bases:
            return self._make(copy, new)
        self._originals.add(original)
        return original

    def _find_original(self, copy: "_Copy") -> Optional[type]:
        by_id = self._classes.own_by_id.get(copy.tracking_id) or tracked_class(copy.tracking_id)
        return by_id or self._classes.original_of(copy.module, copy.name, copy.is_qualified)

    def _make(self, copy: "_Copy", new: Callable[[], type]) -> type:
        if not copy.tracking_id:
            return new()
        # Two values of one writer have the same class, as they do with cloudpickle alone.
        made = self._classes.foreign_by_id.get(copy.tracking_id) or new()
        self._classes.foreign_by_id[copy.tracking_id] = made
        copy_under(copy.tracking_id, made)
        return made

    def _next_outline(self, name: str) -> survey.Outline:
        if self._outlines is None:
            self._outlines = survey.outlines_of(self._pickled)
        outlines = self._outlines.get(name)
        return outlines.pop(0) if outlines else survey.Outline()


class OwnCopies(Copies):
    """The copies in the pickle of a function, which become the classes of that function alone."""

    def _find_original(self, copy: "_Copy") -> Optional[type]:
        return None

    def _make(self, copy: "_Copy", new: Callable[[], type]) -> type:
        made = new()
        tracking_id = copy.tracking_id or os.urandom(16).hex()
        self._classes.add(copy.module, copy.name, made)
        self._classes.own_by_id[tracking_id] = made
        copy_under(tracking_id, made)
        return made


class SpareCopies(OwnCopies):
    """The copies in the pickle of a spare class, of which the function may have some already."""

    def _find_original(self, copy: "_Copy") -> Optional[type]:
        found = self._classes.loaded(copy.module, copy.name)
        return found if found in self._classes.script_names else None


class _Copy:
    """What a pickle tells of a class before its attributes. Only enums have qualified names."""

    def __init__(
        self, module: str, name: str, is_qualified: bool, bases: Tuple[Any, ...], tracking_id: Any
    ) -> None:
        self.module = module
        self.name = name
        self.is_qualified = is_qualified
        self.bases = bases
        self.tracking_id: str = tracking_id or ""
