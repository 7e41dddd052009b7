package folio.benches.client;

import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.Random;

/** Creates and checks payloads: a message's number, the time of sending, and random bytes that the number selects. */
final class Payloads {
    private static final int HEADER_BYTES = Integer.BYTES + Long.BYTES;
    private static final int OFFSETS = 4_093;

    private final int size;
    private final byte[] random;

    Payloads(int size) {
        this.size = size;
        random = new byte[OFFSETS + size];
        new Random(1).nextBytes(random);
    }

    byte[] create(int number, long sentAt) {
        byte[] payload = Arrays.copyOfRange(random, number % OFFSETS, number % OFFSETS + size);
        ByteBuffer.wrap(payload).putInt(number).putLong(sentAt);
        return payload;
    }

    static int number(byte[] payload) {
        return ByteBuffer.wrap(payload).getInt();
    }

    static long sentAt(byte[] payload) {
        return ByteBuffer.wrap(payload).getLong(Integer.BYTES);
    }

    boolean isIntact(byte[] payload) {
        if (payload.length != size || number(payload) < 0) {
            return false;
        }
        int offset = number(payload) % OFFSETS;
        return Arrays.equals(payload, HEADER_BYTES, size, random, offset + HEADER_BYTES, offset + size);
    }
}
