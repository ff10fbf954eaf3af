import com.ibm.mq.constants.CMQC;
import com.ibm.msg.client.wmq.WMQConstants;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * The messages that have left their queue for one consumer's client, before the application has asked for them. Not thread-safe.
 *
 * <p>As IBM describes for JMS, the buffer is refilled when it is empty. IBM does not document its default size, or what becomes of it
 * when the connection breaks. Here it is then lost.
 */
public final class ReadAheadBuffer {
    private static final int DEFAULT_BYTES = 100 * 1024;

    /** Each queue's DEFREADA, as an MQREADA_* value. The default is NO. */
    public static final Map<String, Integer> defreada = new ConcurrentHashMap<>();
    /** The client's MaximumSize, but in bytes of message data. 0 turns read ahead off. */
    public static final AtomicInteger maxBytes = new AtomicInteger(DEFAULT_BYTES);
    /** The messages that are in any buffer now, that the application got from one, and that were lost with one. */
    public static final AtomicInteger held = new AtomicInteger(), delivered = new AtomicInteger(), discarded = new AtomicInteger();

    private final Deque<IbmMqDouble.Stored> messages = new ArrayDeque<>();
    private final int capacity;
    private int bytes;

    ReadAheadBuffer(boolean isUsed) {
        capacity = isUsed ? maxBytes.get() : 0;
    }

    /** Combines a destination's READAHEADALLOWED with its queue's DEFREADA. */
    static boolean isAllowed(String queue, int flag) {
        int queueDefault = defreada.getOrDefault(queue, CMQC.MQREADA_NO);
        if (flag == WMQConstants.WMQ_READ_AHEAD_ALLOWED_AS_DEST) return queueDefault == CMQC.MQREADA_YES;
        return flag == WMQConstants.WMQ_READ_AHEAD_ALLOWED_ENABLED && queueDefault != CMQC.MQREADA_DISABLED;
    }

    static void reset() {
        defreada.clear();
        maxBytes.set(DEFAULT_BYTES);
        delivered.set(0);
        discarded.set(0);
    }

    boolean hasRoomFor(IbmMqDouble.Stored stored) {
        return capacity > 0 && bytes + stored.data().length <= capacity;
    }

    void add(IbmMqDouble.Stored stored) {
        messages.add(stored);
        bytes += stored.data().length;
        held.incrementAndGet();
    }

    /** Returns the oldest message, or null. */
    IbmMqDouble.Stored poll() {
        return remove(delivered);
    }

    void discard() {
        while (!messages.isEmpty()) remove(discarded);
    }

    private IbmMqDouble.Stored remove(AtomicInteger outcome) {
        IbmMqDouble.Stored stored = messages.poll();
        if (stored == null) return null;
        bytes -= stored.data().length;
        outcome.incrementAndGet();
        held.decrementAndGet();
        return stored;
    }
}
