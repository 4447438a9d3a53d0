"""Runs ringbolt-a2a."""

from . import main

main()
