"""Inspects the type annotations of settings, to determine what a key or a folder stands for."""

import dataclasses
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from types import GenericAlias, UnionType
from typing import Annotated, Any, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints

from pydantic import AliasChoices, AliasPath, Json, RootModel
from pydantic.fields import FieldInfo


class Expected(NamedTuple):
    """The types that one position in the settings accepts."""

    kinds: tuple[Any, ...] = ()
    """The members of the union, without ``Annotated`` and aliases."""
    is_strict: bool = False
    field: FieldInfo | None = None

    @classmethod
    def of(cls, annotation: Any) -> Expected:
        """Unwrap an annotation."""
        origin, arguments = get_origin(annotation), get_args(annotation)
        if origin is Annotated:
            return cls.of(arguments[0]).with_metadata(arguments[1:])
        if origin in (Union, UnionType):
            return cls.any_of(map(cls.of, arguments))
        if is_a(annotation, RootModel):
            return cls.of(annotation.model_fields["root"].annotation)
        for wrapped in ("__value__", "__supertype__"):  # a type statement, and NewType
            if hasattr(annotation, wrapped):
                return cls.of(getattr(annotation, wrapped))
        return cls(
            (Any if annotation is object or isinstance(annotation, TypeVar) else annotation,)
        )

    @classmethod
    def any_of(cls, alternatives: Iterable[Expected]) -> Expected:
        """Return the union."""
        members = list(alternatives)
        kinds = tuple(kind for member in members for kind in member.kinds)
        return cls(
            kinds, any(each.is_strict for each in members), members[0].field if members else None
        )

    def with_metadata(self, metadata: Sequence[object]) -> Expected:
        """Apply the markers ``Strict`` and ``Json``."""
        if any(each is Json or type(each) is Json for each in metadata):
            return Expected((str,))
        is_strict = any(getattr(each, "strict", False) for each in metadata)
        return self._replace(is_strict=self.is_strict or is_strict)

    @property
    def takes_list(self) -> bool:
        """Whether one of the types is a list, tuple, set or other sequence."""
        return any(map(_is_sequence, self.kinds))

    @property
    def takes_mapping(self) -> bool:
        """Whether one of the types is a mapping or has named fields."""
        return any((is_a(k, Mapping) or _fields(k)) and not _is_sequence(k) for k in self.kinds)

    @property
    def is_open(self) -> bool:
        """Whether any value fits."""
        return Any in self.kinds or JSON in self.kinds

    def item(self, position: int) -> Expected:
        """Return the types of a sequence's item."""
        items = [kind for kind in self.kinds if kind in (Any, JSON)]
        for kind in filter(_is_sequence, self.kinds):
            arguments = (
                get_args(kind) or [each.annotation for each in _fields(kind).values()] or [Any]
            )
            is_fixed = is_a(kind, tuple) and ... not in arguments and position < len(arguments)
            items.append(arguments[position if is_fixed else 0])
        return self.any_of(map(self.of, items))

    def value(self) -> Expected:
        """Return the types under a name that is not a field's. There are none if it is ignored."""
        values: list[Any] = []
        for kind in self.kinds:
            if is_a(kind, Mapping) and not _fields(kind):
                values.append((get_args(kind) or [JSON])[-1])
            elif kind in (Any, JSON):
                values.append(kind)
            elif _config(kind).get("extra") == "allow":
                values.append(Any)
        return self.any_of(map(self.of, values))

    def fields(self) -> Iterator[tuple[str, Expected]]:
        """Yield each name under which a field accepts input, with its types."""
        for kind in self.kinds:
            config = _config(kind)
            for own, field in _fields(kind).items():
                kinds, is_strict, _ = self.of(field.annotation).with_metadata(field.metadata)
                expected = Expected(kinds, is_strict or bool(config.get("strict")), field)
                alias = field.validation_alias or own
                for choice in alias.choices if isinstance(alias, AliasChoices) else [alias]:
                    path = choice.path if isinstance(choice, AliasPath) else [choice]
                    container = self.of(_along(path[1:], field.annotation))._replace(field=field)
                    yield str(path[0]), container if path[1:] else expected
                if config.get("populate_by_name") or config.get("validate_by_name"):
                    yield own, expected


class JSON:
    """Stands for the values of a plain ``dict``, which pydantic-settings parses as JSON where it can."""


def is_a(kind: Any, base: type | tuple[type, ...]) -> bool:
    """Whether an annotation is a subclass of ``base``, with or without type arguments."""
    kind = get_origin(kind) or kind
    return isinstance(kind, type) and issubclass(kind, base)


def _is_sequence(kind: Any) -> bool:
    return is_a(kind, Collection) and not is_a(kind, (str, bytes, bytearray, Mapping, Enum))


def _along(path: Sequence[int | str], annotation: Any) -> Any:
    """Return the type of a container in which an ``AliasPath`` leads to the annotation."""
    for step in reversed(path):
        is_index = isinstance(step, int)
        annotation = (
            GenericAlias(list, (annotation,)) if is_index else GenericAlias(dict, (str, annotation))
        )
    return annotation


def _config(kind: Any) -> Mapping[str, Any]:
    return getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})


def _fields(kind: Any) -> Mapping[str, FieldInfo]:
    """Return the fields of a model, dataclass, ``TypedDict`` or ``NamedTuple``."""
    kind = get_origin(kind) or kind
    if fields := getattr(kind, "__pydantic_fields__", None) or getattr(kind, "model_fields", None):
        return dict(fields)
    if dataclasses.is_dataclass(kind) or is_a(kind, (dict, tuple)):
        with suppress(NameError):  # a forward reference to a local class
            return {
                name: FieldInfo.from_annotation(hint) for name, hint in get_type_hints(kind).items()
            }
    return {}
