# shellcheck shell=bash
# The tutorial sets up everything itself.

page docs/start/tutorial.md
run_page
