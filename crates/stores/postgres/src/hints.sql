-- The hints of messages from SQL.
--
-- XXH3 with 64 bits names the channels and the subjects of hints, and the server does not have it.

CREATE OR REPLACE FUNCTION aft.hash_number(word bit(64)) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT (word::bigint + 18446744073709551616) % 18446744073709551616
$$;

-- The low 64 bits of a number that is not negative.
CREATE OR REPLACE FUNCTION aft.hash_word(number numeric) RETURNS bit(64) LANGUAGE sql IMMUTABLE AS $$
    SELECT ((number + 9223372036854775808) % 18446744073709551616 - 9223372036854775808)::bigint::bit(64)
$$;

-- Some bytes as a little-endian number.
CREATE OR REPLACE FUNCTION aft.hash_read(bytes bytea, start integer, size integer) RETURNS bit(64) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    word bigint := 0;
BEGIN
    FOR place IN REVERSE start + size - 1 .. start LOOP
        word := word << 8 | get_byte(bytes, place);
    END LOOP;
    RETURN word::bit(64);
END
$$;

-- The two halves of a product, combined.
CREATE OR REPLACE FUNCTION aft.hash_fold(one bit(64), other bit(64)) RETURNS numeric LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    product CONSTANT numeric := aft.hash_number(one) * aft.hash_number(other);
BEGIN
    RETURN aft.hash_number(aft.hash_word(product) # aft.hash_word(div(product, 18446744073709551616)));
END
$$;

-- The digest of 1 to 128 bytes, as 16 hexadecimal digits. NULL for more bytes.
CREATE OR REPLACE FUNCTION aft.hash_text(bytes bytea) RETURNS text LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    secret CONSTANT bytea := decode(
        'b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221b8084674f743248ee03590e6813a264c'
        '3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364',
        'hex'
    );
    size CONSTANT integer := length(bytes);
    word bit(64);
    low bit(64);
    high bit(64);
    total numeric;
    start integer;
BEGIN
    IF size > 128 THEN
        RETURN NULL;
    ELSIF size <= 3 THEN
        word := (aft.hash_read(bytes, 0, 1) << 16) | (aft.hash_read(bytes, size / 2, 1) << 24) | aft.hash_read(bytes, size - 1, 1);
        word := (word | (size << 8)::bit(64)) # aft.hash_read(secret, 0, 4) # aft.hash_read(secret, 4, 4);
        word := aft.hash_word(aft.hash_number(word # (word >> 33)) * 14029467366897019727);
        word := aft.hash_word(aft.hash_number(word # (word >> 29)) * 1609587929392839161);
        word := word # (word >> 32);
    ELSIF size <= 8 THEN
        word := (aft.hash_read(bytes, 0, 4) << 32) | aft.hash_read(bytes, size - 4, 4);
        word := word # aft.hash_read(secret, 8, 8) # aft.hash_read(secret, 16, 8);
        word := word # ((word << 49) | (word >> 15)) # ((word << 24) | (word >> 40));
        word := aft.hash_word(aft.hash_number(word) * 11507291218515648293);
        word := aft.hash_word(aft.hash_number(word # ((word >> 35)::bigint + size)::bit(64)) * 11507291218515648293);
        word := word # (word >> 28);
    ELSE
        IF size <= 16 THEN
            low := aft.hash_read(bytes, 0, 8) # aft.hash_read(secret, 24, 8) # aft.hash_read(secret, 32, 8);
            high := aft.hash_read(bytes, size - 8, 8) # aft.hash_read(secret, 40, 8) # aft.hash_read(secret, 48, 8);
            total := size + aft.hash_number(aft.hash_read(int8send(low::bigint), 0, 8)) + aft.hash_number(high) + aft.hash_fold(low, high);
        ELSE
            total := size * 11400714785074694791;
            -- The blocks of 16 bytes come in turn from the beginning and from the end.
            FOR block IN 0 .. (size - 1) / 32 * 2 + 1 LOOP
                start := CASE block % 2 WHEN 0 THEN block * 8 ELSE size - (block + 1) * 8 END;
                low := aft.hash_read(bytes, start, 8) # aft.hash_read(secret, block * 16, 8);
                high := aft.hash_read(bytes, start + 8, 8) # aft.hash_read(secret, block * 16 + 8, 8);
                total := total + aft.hash_fold(low, high);
            END LOOP;
        END IF;
        word := aft.hash_word(total);
        word := aft.hash_word(aft.hash_number(word # (word >> 37)) * 1609587791953885689);
        word := word # (word >> 32);
    END IF;
    RETURN encode(int8send(word::bigint), 'hex');
END
$$;

-- The hint of a commit with messages of these escaped topics. The sender is 0, and the subject 0 concerns all subscribers.
CREATE OR REPLACE FUNCTION aft.emit_hint(topics text[]) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    subjects_max CONSTANT integer := 64;
    zero CONSTANT bytea := decode('00', 'hex');
    hint text := '0';
    topic text;
BEGIN
    IF cardinality(topics) > subjects_max THEN
        RETURN '0 0';
    END IF;
    FOREACH topic IN ARRAY topics LOOP
        hint := hint || ' ' || coalesce(aft.hash_text('topic' || zero || convert_to(topic, 'UTF8') || zero), '0');
    END LOOP;
    RETURN hint;
END
$$;

-- Sees to it that the consumers of these escaped topics look after the caller's commit.
--
-- Transactions with a NOTIFY take turns until they are on the disk. So only a few notify at a time, and the others rely on those.
-- A consumer that is woken too early finds the lock `sending` of its topic, and polls until that lock is free.
CREATE OR REPLACE FUNCTION aft.emit_notify(topics text[], must_notify boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The text is the name of the schema, with a dot and perhaps quotation marks. The planner computes its digest once.
    channel CONSTANT text := 'aft_' || aft.hash_text(btrim('aft.'::bytea, '".'));
    -- The server has room for a few thousand locks only.
    locks_max CONSTANT integer := 32;
    -- A sidecar knows this hint by its sender, and spaces such hints out.
    for_all_topics CONSTANT text := '1 0';
    topic text;
    hint text;
    ignored text;
BEGIN
    FOREACH topic IN ARRAY topics[:locks_max] LOOP
        IF NOT pg_try_advisory_xact_lock_shared(aft.lock_key('sending/' || topic)) THEN
            must_notify := true;
        END IF;
    END LOOP;
    hint := CASE
        WHEN must_notify OR cardinality(topics) > locks_max THEN aft.emit_hint(topics)
        -- A running commit sees to the same topics.
        WHEN NOT pg_try_advisory_xact_lock(aft.lock_key('waking/' || array_to_string(topics, '/'))) THEN NULL
        WHEN pg_try_advisory_xact_lock(aft.lock_key('notifying/1')) THEN aft.emit_hint(topics)
        WHEN pg_try_advisory_xact_lock(aft.lock_key('notifying/2')) THEN aft.emit_hint(topics)
        -- The third commit in line speaks for all further ones.
        WHEN pg_try_advisory_xact_lock(aft.lock_key('notifying/all')) THEN for_all_topics
    END;
    IF hint IS NOT NULL THEN
        ignored := pg_notify(channel || '_work', hint);
        ignored := pg_notify(channel || '_commits', hint);
    END IF;
END
$$;

GRANT EXECUTE ON FUNCTION aft.hash_number, aft.hash_word, aft.hash_read, aft.hash_fold, aft.hash_text, aft.emit_hint, aft.emit_notify TO PUBLIC;
