"""Specs: the desired state that users submit.

Each type is both a REST body and the stored JSON, with Docker's field names.
"""
