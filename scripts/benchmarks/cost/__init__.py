"""The parts of `scripts/bench cost`: what a small server pays every day."""
