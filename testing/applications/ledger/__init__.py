"""Seeded runs of real applications, judged by what the applications write down."""
