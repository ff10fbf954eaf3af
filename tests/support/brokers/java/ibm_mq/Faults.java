import com.ibm.msg.client.wmq.common.internal.Reason;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import javax.jms.JMSException;

/**
 * Makes a chosen call of IbmMqDouble fail with a chosen error.
 *
 * <p>The calls are createProducer, send and receive, and three kinds of commit: "commit" has a send and rolls back, "committed" has
 * a send and takes effect, and "acknowledge" has a receive and rolls back.
 */
public final class Faults {
    /** A call on a queue, with the data of its message. */
    record Call(String name, String queue, byte[] data) {}
    private record Rule(int reason, String text) {}

    /** The number of calls that have failed. */
    public static final AtomicInteger count = new AtomicInteger();
    /** Increment this to invalidate the open producers (2041), as ALTER with FORCE does. */
    public static final AtomicInteger alterations = new AtomicInteger();
    /** The reason with which a call does not fail, but waits until `clear`. */
    public static final int STALL = -1;
    private static final Map<List<String>, Rule> rules = new ConcurrentHashMap<>();

    /** Fails the call for each message that contains `text`. IBM's client chooses the exception's class, except for reason 0. */
    public static void add(String call, String queue, int reason, String text) {
        rules.put(List.of(call, queue), new Rule(reason, text));
    }

    public static void clear() {
        rules.clear();
        count.set(0);
    }

    static void check(Call call) throws JMSException {
        Rule rule = rules.get(List.of(call.name, call.queue));
        if (rule == null || !new String(call.data, StandardCharsets.UTF_8).contains(rule.text)) return;
        count.incrementAndGet();
        if (rule.reason == STALL) {
            while (rules.containsValue(rule)) LockSupport.parkNanos(1_000_000);
            return;
        }
        if (rule.reason == 0) throw new JMSException("XYZ0001: an unknown error");
        var inserts = new HashMap<String, Object>(Map.of("XMSC_DESTINATION_NAME", call.queue));
        throw Reason.createException("JMSWMQ2008", inserts, rule.reason, 2, MqCodec.ENVIRONMENT);
    }
}
