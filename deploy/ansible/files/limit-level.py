# Usage: limit-level.py CONFIG LEVEL
#
# Sets raft.maxFeatureLevel in an agent's configuration, or removes the key if LEVEL is 0. It prints "changed" if it has
# changed the file. It edits the text, because a site may lack a YAML library, and the file keeps its comments.
import os
import re
import shutil
import sys
import tempfile

path = os.path.realpath(sys.argv[1])
level = int(sys.argv[2])

# The section is written either as indented lines or in braces. Each match ends where its first key begins.
BLOCK = re.compile(r"^raft:[ \t]*(?:#.*)?\n(?:[ \t]*(?:#.*)?\n)*(?=( +))", re.MULTILINE)
BRACES = re.compile(r"^raft:[ \t]*\{", re.MULTILINE)


def without_limit(text):
    text = re.sub(r"(?m)^ +maxFeatureLevel: *\d+ *(?:#.*)?\n", "", text)
    text = re.sub(r"\bmaxFeatureLevel: *\d+ *, ?", "", text)
    return re.sub(r", *maxFeatureLevel: *\d+", "", text)


def with_limit(text):
    block = BLOCK.search(text)
    if block:
        return "%s%smaxFeatureLevel: %d\n%s" % (text[: block.end()], block.group(1), level, text[block.end() :])
    braces = BRACES.search(text)
    if braces:
        return "%smaxFeatureLevel: %d, %s" % (text[: braces.end()], level, text[braces.end() :])
    sys.exit("%s has no line that begins with 'raft:'. Write that section as in the sample configuration." % path)


def replace_file(text):
    owner = os.stat(path)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=os.path.dirname(path), delete=False) as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    shutil.copymode(path, file.name)
    os.chown(file.name, owner.st_uid, owner.st_gid)
    os.replace(file.name, path)


with open(path, encoding="utf-8") as file:
    before = file.read()

after = without_limit(before)
if re.search(r"(?m)^[^#\n]*\bmaxFeatureLevel\b", after):
    sys.exit("%s has raft.maxFeatureLevel in a form that the playbook can't change. Write a plain number." % path)
if level != 0:
    after = with_limit(after)

if after != before:
    replace_file(after)
    print("changed")
