"""Puts all mutants of a file into its code, each behind a switch of switch.rs.

A mutant is an entry of `cargo mutants --list --json`, with a `number`. Comments mark what was put
in, so that an error of the compiler can be traced to its mutants:

    /*(=7*/ … /*)*/      the very code that mutant 7 specifies: if it is wrong, 7 is unviable
    /*(~7,8*/ … /*)*/    our own code around it: if that is wrong, 7 and 8 cannot have a switch
"""
import re
from collections import defaultdict

import tree_sitter
import tree_sitter_rust

PARSER = tree_sitter.Parser(tree_sitter.Language(tree_sitter_rust.language()))
UNVIABLE, NO_SWITCH = "unviable", "no switch"
# For less, equal and greater.
RESULTS = {"<": "[true, false, false]", "<=": "[true, true, false]", "==": "[false, true, false]",
           ">": "[false, false, true]", ">=": "[false, true, true]"}


def above(node, *kinds):
    while node and node.type not in kinds:
        node = node.parent
    return node


def target_node(mutant, root, lines):
    """The node that a mutant changes, or why there is none."""
    line, column = (mutant["span"]["start"][key] - 1 for key in ("line", "column"))
    point = (line, len(lines[line][:column].encode()))
    node = root.descendant_for_point_range(point, (line, point[1] + 1))
    constants = [] if mutant["genre"] == "FnValue" else ["const_item", "static_item", "const_block", "array_type"]
    owner = above(node, "function_item", *constants)
    if not owner or owner.type != "function_item" or re.match(rb"[^{(]*(\(\w+\))? ?\bconst fn", owner.text):
        return NO_SWITCH
    match mutant["genre"]:
        case "FnValue":
            if owner.start_point == point:  # The body begins with a function of its own.
                owner = above(owner.parent, "function_item")
            # All paths of a function must return the same type.
            is_opaque = "impl" in mutant["function"]["return_type"]
            return NO_SWITCH if is_opaque else owner.child_by_field_name("body")
        case "BinaryOperator" | "UnaryOperator":
            return UNVIABLE if node.parent.type == "let_chain" else node.parent
        case "MatchArm":
            while node.type != "match_arm":
                node = node.parent
            # cargo-mutants takes `_ if …` for an arm that matches all the rest.
            has_rest = any(arm.children[0].text == b"_" for arm in node.parent.children if arm.type == "match_arm")
            return node.child_by_field_name("pattern") if has_rest else UNVIABLE
        case "MatchArmGuard":
            return above(node, "match_pattern")
        case "StructField":
            return above(node, "field_initializer", "shorthand_field_initializer")
    return NO_SWITCH


def switched(node, mutants, code):
    """The node with its mutants. `code` gives a node with all mutants inside of it."""
    def part(field):
        return code(node.child_by_field_name(field))

    def each(form):
        return "".join(form.format(n=m["number"], new=m["replacement"].replace("\n", " ")) for m in mutants)

    genre, n = mutants[0]["genre"], mutants[0]["number"]
    if genre == "FnValue":
        return "{" + each("/*(={n}*/if switch::is_on({n}) {{ return {new}; }}/*)*/") + code(node, True)[1:]
    if genre == "MatchArm":
        return f"{code(node, True)} if !switch::is_on({n})"
    if genre == "MatchArmGuard":
        guard = part("condition")
        pattern = code(node, True).removesuffix(guard)
        return f"{pattern}switch::choose({guard}, &[{each('({n}, {new}),')}])"
    if genre == "StructField":
        is_short = node.type.startswith("shorthand")
        name, value = (code(node, True),) * 2 if is_short else (part("field"), part("value"))
        base = next(child for child in node.parent.children if child.type == "base_field_initializer")
        kind = node.parent.parent.child_by_field_name("name").text.decode()
        return (f"{name}: if switch::is_on({n}) {{ let base: &{kind} = &{base.text.decode()[2:]}; "
                f"base.{name}.clone() }} else {{ {value} }}")
    if genre == "UnaryOperator":
        return f"switch::not({n}, {code(node.children[-1])})"
    left, operator, right = part("left"), node.child_by_field_name("operator").type, part("right")
    if operator in ("==", "!=", "<=", ">="):
        return f"(switch::is_on({n}) != ({left} {operator} {right}))"
    if operator in ("<", ">"):
        others = ",".join(f"({m['number']}, {RESULTS[m['replacement']]})" for m in mutants)
        return f"switch::compare(PartialOrd::partial_cmp(&({left}), &({right})), {RESULTS[operator]}, &[{others}])"
    if operator in ("&&", "||"):
        ends = str(operator == "||").lower()
        # `true &&` drops the temporaries of a side, as the real operator does.
        return (f"(match switch::left({n}, {ends}, true && ({left})) {{ Some(result) => result, "
                f"None => true && ({right}) }})")
    if node.type == "compound_assignment_expr":
        names, values, first = "(_right, _left)", f"({right}, &mut ({left}))", "*_left"
    else:
        names, values, first = "(_left, _right)", f"({left}, {right})", "_left"
    # The real operator comes first, so it gives the type.
    return (f"(match {values} {{ {names} if {each('!switch::is_on({n}) && ')}true => {first} {operator} _right,"
            + each(f"{names} if switch::is_on({{n}}) => /*(={{n}}*/{first} {{new}} _right/*)*/,")
            + "_ => unreachable!() })")


def instrument(source, mutants):
    """Returns the new code, and by number the mutants that are not in it."""
    text, lines = source.encode(), source.split("\n")
    root = PARSER.parse(text).root_node
    at, left_out = defaultdict(list), {}
    for mutant in mutants:
        node = target_node(mutant, root, lines)
        if isinstance(node, str):
            left_out[mutant["number"]] = node
        else:
            at[node.id].append(mutant)

    def code(node, only_inside=False):
        if node.id in at and not only_inside:
            numbers = ",".join(str(mutant["number"]) for mutant in at[node.id])
            return f"/*(~{numbers}*/{switched(node, at[node.id], code)}/*)*/"
        out, done = "", node.start_byte
        for child in node.children:
            out += text[done : child.start_byte].decode() + code(child)
            done = child.end_byte
        return out + text[done : node.end_byte].decode()

    return code(root), left_out


def blamed(text, offset):
    """By number, the mutants whose code has an error at this byte."""
    around = []
    for mark in re.finditer(rb"/\*(?:\(([=~])([\d,]+)|\))\*/", text[:offset]):
        if mark[1]:
            around.append(mark)
        else:
            around.pop()
    if not around:
        return {}
    why = UNVIABLE if around[-1][1] == b"=" else NO_SWITCH
    return {int(number): why for number in around[-1][2].split(b",")}
