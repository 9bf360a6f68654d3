-- Changes a store of format 1 to format 2. The part of schema.sql behind the word UPGRADE follows.

ALTER TABLE aft.store ADD COLUMN has_guards boolean NOT NULL DEFAULT false;
ALTER TABLE aft.versions ADD COLUMN expires bigint, ADD COLUMN long_key bytea;
-- Without the old functions, older sidecars that still run cannot write.
DROP FUNCTION aft.decide(text, bigint, bytea, bigint, bytea, bigint, text, bytea[], bytea[]);
DROP FUNCTION aft.collect(bytea[], bigint[], text[]);
DROP FUNCTION aft.forget(bigint, bigint, integer);

-- Finds the whole text of the keys that are named by a hash.
DO $$
DECLARE
    hashed record;
    place integer;
    digit integer;
    digits integer;
    size integer;
    whole_key bytea;
BEGIN
    FOR hashed IN
        SELECT versions.ctid AS row_id, key, write_set FROM aft.versions
        JOIN aft.outcomes ON id = split_part(attempt, '.', 1) WHERE key >= '\xff'
    LOOP
        -- A write set begins with its keys. Each has the byte 2A, its size in digits of 7 bits, and its text.
        place := 0;
        LOOP
            size := 0;
            digits := 0;
            LOOP
                place := place + 1;
                digit := get_byte(hashed.write_set, place);
                size := size + ((digit & 127) << (7 * digits));
                digits := digits + 1;
                EXIT WHEN digit < 128;
            END LOOP;
            whole_key := substring(hashed.write_set FROM place + 2 FOR size);
            EXIT WHEN '\xff' || sha256(whole_key) = hashed.key;
            place := place + 1 + size;
        END LOOP;
        UPDATE aft.versions SET long_key = whole_key WHERE ctid = hashed.row_id;
    END LOOP;
END
$$;

UPDATE aft.store SET format = 2;
