"""The entry points for `manager.api`: one module for each kind of command."""
