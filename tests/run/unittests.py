"""usage: unittests.py FOLDER [UNITTEST-ARGUMENT…]. Prints the summary line that tests/run.sh counts."""

import resource
import sys
import unittest
from pathlib import Path


def shorten(traceback):
    """Omits the lines that only underline source code."""
    return [line for line in traceback.splitlines() if line.strip(" ^~")]


_, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
# For the module `lab`.
sys.path.append(str(Path(__file__).resolve().parents[1]))
arguments = ["run.sh", "discover", "--verbose", "--start-directory", *sys.argv[1:]]
result = unittest.main(module=None, argv=arguments, exit=False).result
# A test counts once, however many of its subtests fail.
problems = reversed(result.failures + result.errors)
failed = {getattr(test, "test_case", test).id(): traceback for test, traceback in problems}
for name, traceback in sorted(failed.items()):
    # tests/run.sh repeats the indented lines in its summary.
    print(f"FAILED  {name}", *(f"    {line:.500}" for line in shorten(traceback)), sep="\n")
passed, skipped = max(result.testsRun - len(failed) - len(result.skipped), 0), len(result.skipped)
is_ok = result.testsRun and not failed
print(f"test result: {'ok' if is_ok else 'FAILED'}. {passed} passed; {len(failed)} failed; {skipped} ignored")
sys.exit(not is_ok)
