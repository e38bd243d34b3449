"""How managers join and leave: init, join, promotion, demotion, lost quorum, autolock."""
