"""Puts a fixed bug back into a function, to prove that its regression test still detects it."""

import inspect
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from types import CodeType
from typing import Any

import pytest


def rewriting(target: Any, correct: str, wrong: str) -> Callable[[], Any]:
    """Return a patch that replaces one piece of the source of a function or property.

    The piece is checked now, so that CI notices an outdated one in a test that it only collects.
    """
    function = getattr(target, "fget", target)
    if inspect.isfunction(function):  # unless it is compiled
        count = inspect.getsource(function).count(correct)
        assert count == 1, f"{function.__qualname__} must contain {correct!r} once"

    @contextmanager
    def patch() -> Iterator[None]:
        source, original = inspect.getsource(function), function.__code__
        # The enclosing class lets a method call ``super()``.
        source = "class _:\n" + textwrap.indent(source.replace(correct, wrong), " ")
        code = compile(source, "<planted bug>", "exec")
        generics = (
            [f"<generic parameters of {original.co_name}>"] if function.__type_params__ else []
        )
        for name in ("_", *generics, original.co_name):
            code = next(c for c in code.co_consts if isinstance(c, CodeType) and c.co_name == name)
        function.__code__ = code
        try:
            yield
        finally:
            function.__code__ = original

    return patch


def fails_with(
    function: Any, correct: str, wrong: str, error: type[Exception] = AssertionError
) -> Any:
    """Run the decorated test again with a bug planted by ``rewriting``, and require that it fails.

    Only the release gate makes that second run.
    """
    plant = rewriting(function, correct, wrong)

    def decorate(test: Callable[..., None]) -> Any:
        @wraps(test)
        def run(*, is_planted: bool, **fixtures: Any) -> None:
            if is_planted:
                with plant(), pytest.raises(error) as failure:
                    test(**fixtures)
                print(f"detected: {failure.value!r:.200}")
            else:
                test(**fixtures)

        flag = inspect.Parameter("is_planted", inspect.Parameter.KEYWORD_ONLY)
        run.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values(), flag])
        planted = pytest.param(True, marks=[pytest.mark.interpreted, pytest.mark.gate])
        return pytest.mark.parametrize("is_planted", [False, planted], ids=["fixed", "planted"])(
            run
        )

    return decorate
