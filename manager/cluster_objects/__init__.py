"""Operations on cluster objects: create, update, remove, list. Independent of HTTP."""
