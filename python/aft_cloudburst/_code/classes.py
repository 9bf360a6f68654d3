"""What the name of a class means to the reader of a value."""

import sys
import threading
import weakref
from importlib import import_module
from typing import Any, Callable, Dict, Iterable, MutableMapping, Optional, Tuple

from .names import SCRIPT, attribute_of, classes_in


class Classes:
    """The classes of one loaded function: those from its pickle, and then all that can be imported."""

    #: An executor has a class of its own for Cloudburst's references.
    is_executor = True

    def __init__(self) -> None:
        #: The classes from the function's pickle, by module and name. ``None`` if several share it.
        self._own: Dict[Tuple[str, str], Optional[type]] = {}
        #: For each class of the script that the function does not mention: what loads it.
        self._spare: Dict[str, Callable[[], None]] = {}
        self._spare_lock = threading.RLock()
        #: The classes that values name although no module has them, with their names in the script.
        self.script_names: Dict[type, str] = {}
        #: The classes from the function's pickle, by cloudpickle's tracking id.
        self.own_by_id: Dict[str, type] = {}
        #: The classes that only values have brought along, by that id.
        self.foreign_by_id: MutableMapping[str, type] = weakref.WeakValueDictionary()

    def add(self, module: str, name: str, own: type) -> None:
        """Note a class that the function's pickle defines."""
        if self._own.get((module, name)) not in self.script_names:
            self._own[module, name] = None if (module, name) in self._own else own

    def name_in_script(self, classes: Dict[str, type]) -> None:
        """Let values name these classes of the main script. The keys are their qualified names."""
        for qualname, own in classes.items():
            if self._own.get((SCRIPT, qualname)) in self.script_names:
                continue
            # The copy of a nested class has lost the name of the outer one.
            if self._own.get((SCRIPT, own.__name__)) is own:
                del self._own[SCRIPT, own.__name__]
            own.__qualname__ = qualname
            self._own[SCRIPT, qualname] = own
            self.script_names[own] = qualname

    def add_spare(self, qualname: str, load: Callable[[], None]) -> None:
        """Note how to load a class of the script once a value needs it."""
        self._spare[qualname] = load

    def loaded(self, module: str, name: str) -> Optional[type]:
        """Find a class that the function's pickles have defined so far. A copy has no outer name."""
        return self._own.get((module, name)) or self._own.get((module, self._full_name(module, name)))

    def own(self, module: str, qualname: str) -> Optional[type]:
        """Find a class that has come with the function."""
        if module == SCRIPT and qualname in self._spare:
            with self._spare_lock:
                if self._own.get((SCRIPT, qualname)) not in self.script_names:
                    self._spare[qualname]()
        found = self._own.get((module, qualname))
        if found is not None or "." not in qualname:
            return found
        # The pickles of registered functions have only the last part of a nested class's name.
        found = self._own.get((module, qualname.rpartition(".")[2]))
        return None if found in self.script_names else found

    def module(self, name: str) -> Any:
        """Import a module. The executor's own main module is not the script of any function."""
        return None if name == SCRIPT and self.is_executor else import_module(name)

    def original_of(self, module: str, name: str, is_qualified: bool) -> Optional[type]:
        """Find the class that a copy stands for. A name that is not qualified may be nested."""
        own = self.own(module, name if is_qualified else self._full_name(module, name))
        if own is not None or (module, name) in self._own:
            return own
        try:
            imported = self.module(module)
        except ImportError:
            return None
        found = attribute_of(imported, name)
        if found is None and imported is not None and not is_qualified:
            defined = classes_in(imported)
            found = defined.get(_complete(name, defined))
        return found if isinstance(found, type) else None

    def _full_name(self, module: str, name: str) -> str:
        names = {own_name for own_module, own_name in list(self._own) if own_module == module}
        return _complete(name, names.union(self._spare) if module == SCRIPT else names)


class ClientClasses(Classes):
    """The classes of a client: those of its main script, and all that it can import."""

    is_executor = False


def tracked_class(tracking_id: str) -> Optional[type]:
    """Find a class of this process that cloudpickle has copied under this id."""
    found: Optional[type] = _tracker("_DYNAMIC_CLASS_TRACKER_BY_ID").get(tracking_id)
    return found


def copy_under(tracking_id: str, copy: type) -> None:
    """Let cloudpickle write a class under this id, without finding it by that id when it reads.

    A client without the adapter recognizes its own class by the id. But if cloudpickle found the class
    of one function for another one, it would replace its methods.
    """
    _tracker("_DYNAMIC_CLASS_TRACKER_BY_CLASS")[copy] = tracking_id


def _tracker(name: str) -> Any:
    # The first versions of cloudpickle track nothing.
    return getattr(sys.modules.get("cloudpickle.cloudpickle"), name, {})


def _complete(name: str, qualnames: Iterable[str]) -> str:
    """Give the only qualified name that ends with this name, or else the name itself."""
    matches = [qualname for qualname in qualnames if qualname.rpartition(".")[2] == name]
    return matches[0] if len(matches) == 1 else name
