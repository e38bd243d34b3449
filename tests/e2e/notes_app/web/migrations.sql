ALTER TABLE notes ADD COLUMN IF NOT EXISTS created timestamptz DEFAULT now();
