"""The public names of each release stay, and its calls keep working.

`tests/released/VERSION/python.txt` lists them. Run this file to print the list of this version. It reads the source
instead of importing it, because `cairnstore.torch` needs PyTorch.
"""

import ast
import importlib
from pathlib import Path

PACKAGE = Path(__file__).parents[1] / "src/cairnstore"
RELEASED = Path(__file__).parents[3] / "tests/released"
# The modules that need another package.
INTEGRATIONS = {f"cairnstore.{file}": file for file in ("fsspec", "lightning", "torch", "transformers")}
MODULES = {"cairnstore": "__init__", "cairnstore.sharded": "sharded", **INTEGRATIONS}
SPECIAL_METHODS = {"__init__", "__enter__", "__exit__"}


def statements(file):
    return ast.parse((PACKAGE / f"{file}.py").read_text()).body


def definitions(file):
    """Returns the classes and assigned values of a file by name, including those that it imports from the package."""
    found = {}
    for node in statements(file):
        if isinstance(node, (ast.ClassDef, ast.FunctionDef)):
            found[node.name] = node
        elif isinstance(node, ast.Assign):
            found[ast.unparse(node.targets[0])] = node.value
        elif isinstance(node, ast.ImportFrom) and node.level == 1 and node.module:
            imported = definitions(node.module)
            found.update({alias.name: imported[alias.name] for alias in node.names if alias.name in imported})
    return found


def describe(function):
    """Returns the type of a property, or the signature of a function without `self` or `cls`."""
    returns = ast.unparse(function.returns)
    decorators = [ast.unparse(decorator) for decorator in function.decorator_list]
    if "property" in decorators:
        return f": {returns}"
    parameters = ast.unparse(function.args)
    if parameters.split(",")[0] in ("self", "cls"):
        parameters = parameters.partition(", ")[2]
    kinds = [f" # {decorator}" for decorator in decorators if decorator in ("classmethod", "contextmanager")]
    return f"({parameters}) -> {returns}{''.join(kinds)}"


def members(definition):
    """Returns the descriptions of the public attributes and methods of a class, by name."""
    found = {}
    for node in ast.walk(definition):
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and ast.unparse(node.value) == "self":
            found[node.attr] = ""
    for node in definition.body:
        if isinstance(node, ast.AnnAssign):
            found[node.target.id] = f": {ast.unparse(node.annotation)}"
        elif isinstance(node, ast.FunctionDef):
            found[node.name] = describe(node)
    return {name: text for name, text in found.items() if not name.startswith("_") or name in SPECIAL_METHODS}


def interface():
    """Returns the description of each public name of the package."""
    found = {}
    for module, file in MODULES.items():
        defined = definitions(file)
        for name in ast.literal_eval(defined["__all__"]):
            node = defined[name]
            if isinstance(node, ast.ClassDef):
                found[f"{module}.{name}"] = "".join(f"is {ast.unparse(base)}" for base in node.bases[:1])
                found.update({f"{module}.{name}.{member}": text for member, text in members(node).items()})
            elif isinstance(node, ast.FunctionDef):
                found[f"{module}.{name}"] = describe(node)
            else:
                # A method of the default client.
                found[f"{module}.{name}"] = members(defined["Client"])[node.attr]
    # Only `Client.lease` creates a lease, and only `local` a node.
    del found["cairnstore.Lease.__init__"], found["cairnstore.LocalNode.__init__"]
    return found


def parameters(signature):
    """Returns the positional parameters, the others, and the result. Each parameter has its default or `None`."""
    signature, _, kind = signature.partition(" # ")
    function = ast.parse(f"def f{signature}: ...").body[0]
    given = function.args

    def pairs(names, defaults):
        defaults = [None] * (len(names) - len(defaults)) + defaults
        return [(ast.unparse(name), default and ast.unparse(default)) for name, default in zip(names, defaults)]

    stars = [(star + ast.unparse(rest), "") for star, rest in (("*", given.vararg), ("**", given.kwarg)) if rest]
    others = {*pairs(given.kwonlyargs, given.kw_defaults), *stars}
    return pairs(given.posonlyargs + given.args, given.defaults), others, (ast.unparse(function.returns), kind)


def accepts(new, old):
    """Returns whether a parameter has the name and the default of an older one, and accepts all its types."""
    (name, _, types), (old_name, _, old_types) = (text.partition(": ") for text, _ in (new, old))
    return (name, new[1]) == (old_name, old[1]) and alternatives(old_types) <= alternatives(types)


def alternatives(annotation):
    """Returns the members of a union."""
    union = ast.parse(annotation or "object", mode="eval").body
    if isinstance(union, ast.BinOp):
        return alternatives(ast.unparse(union.left)) | alternatives(ast.unparse(union.right))
    return {annotation}


def extends(new, old):
    """Returns whether a description equals an older one, apart from further accepted types and optional parameters."""
    if not (new.startswith("(") and old.startswith("(")):
        return old in (new, "")
    positional, others, result = parameters(new)
    old_positional, old_others, old_result = parameters(old)
    kept = {other for other in others if any(accepts(other, old_other) for old_other in old_others)}
    added = [*positional[len(old_positional) :], *(others - kept)]
    has_positional = sum(map(accepts, positional, old_positional)) == len(old_positional)
    is_kept = has_positional and len(kept) == len(old_others) and result == old_result
    return is_kept and all(default is not None for _, default in added)


def released():
    """Returns the name and the description of each item of each release, without the exceptions."""
    items = []
    for path in sorted(RELEASED.glob("*/python.txt")):
        corrected = (path.parent / "corrected.txt").read_text().splitlines()
        lines = [line for line in path.read_text().splitlines() if line and line[0] != "#" and line not in corrected]
        items += [line.partition(" ")[::2] for line in lines]
    assert len(items) > 100
    return items


def test_every_released_name_keeps_its_signature():
    current = interface()
    for name, old in released():
        assert name in current, f"{name} is missing"
        assert extends(current[name], old), f"{name} was {old} and is {current[name]}"


def test_every_released_name_can_be_imported():
    for name, _ in released():
        module, _, attribute = name.rpartition(".")
        if module in MODULES and module not in INTEGRATIONS:
            assert hasattr(importlib.import_module(module), attribute), name


def test_only_types_and_optional_parameters_may_be_added():
    old = "(a: int, b: int=1, *, c: int=2) -> int"
    assert extends("(a: int, b: int=1, d: int=0, *, e: int=3, c: int=2, **more: int) -> int", old)
    wider = "(a: int | str, b: int=1, *, c: str | int=2) -> int"
    assert extends(wider, old)
    assert not extends(old, wider)
    for broken in [
        "(a: int, b: int=1, *, c: str=2) -> int",
        "(b: int, a: int=1, *, c: int=2) -> int",
        "(a: int, b: int=9, *, c: int=2) -> int",
        "(a: int, *, b: int=1, c: int=2) -> int",
        "(a: int, b: int=1) -> int",
        "(a: int, b: int=1, *, c: int=2, d: int) -> int",
        "(a: int, b: int=1, *, c: int=2) -> str",
        ": int",
    ]:
        assert not extends(broken, old), broken


if __name__ == "__main__":
    for item in sorted(interface().items()):
        print(" ".join(item).rstrip())
