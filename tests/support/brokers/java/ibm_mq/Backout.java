import com.ibm.mq.constants.CMQC;
import com.ibm.mq.headers.MQDLH;
import com.ibm.mq.jmqi.MQMD;
import java.io.*;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import javax.jms.JMSException;

/**
 * Moves a message that has been backed out BOTHRESH times, as IBM's client does in the unit of work of the get that finds it.
 *
 * <p>The message goes to BOQNAME. If that fails, it goes to the queue manager's DEADQ with an MQDLH header, or is discarded if its
 * report options say so. If DEADQ fails too, a non-persistent message is discarded, and a persistent one stays and fails the get.
 */
public final class Backout {
    private record Rule(int threshold, String queue) {}

    /** The queue manager's DEADQ. It has none by default. */
    public static volatile String deadLetterQueue;
    private static final Map<String, Rule> rules = new ConcurrentHashMap<>();

    /** Sets a queue's BOTHRESH and BOQNAME. The threshold 0 is the default, and moves nothing. The name may be null. */
    public static void define(String queue, int threshold, String backoutQueue) {
        rules.put(queue, new Rule(threshold, backoutQueue));
    }

    public static int threshold(String queue) {
        Rule rule = rules.get(queue);
        return rule == null ? 0 : rule.threshold;
    }

    static void reset() {
        rules.clear();
        deadLetterQueue = null;
    }

    static boolean isPoison(String queue, IbmMqDouble.Stored stored) {
        return threshold(queue) > 0 && stored.md().getBackoutCount() >= threshold(queue);
    }

    /** Returns the action that puts a poison message in its new place. */
    static Runnable planMove(String queue, IbmMqDouble.Stored stored) throws JMSException {
        String backoutQueue = rules.get(queue).queue, deadQueue = deadLetterQueue;
        if (accepts(backoutQueue)) return () -> put(backoutQueue, stored.md(), stored.data());
        if ((stored.md().getReport() & CMQC.MQRO_DISCARD_MSG) != 0) return () -> {};
        if (accepts(deadQueue)) return () -> putDeadLetter(deadQueue, queue, stored);
        if (!stored.isPersistent()) return () -> {};
        throw IbmMqDouble.failure(CMQC.MQRC_BACKOUT_THRESHOLD_REACHED, "no queue takes a poison message of " + queue);
    }

    private static boolean accepts(String queue) {
        if (queue == null) return false;
        return !(IbmMqDouble.missing.contains(queue) || IbmMqDouble.forbidden.contains(queue) || IbmMqDouble.putDisabled.contains(queue));
    }

    private static void putDeadLetter(String deadQueue, String origin, IbmMqDouble.Stored stored) {
        MQMD md = stored.md();
        MQDLH header = new MQDLH();
        header.setReason(CMQC.MQRC_BACKOUT_THRESHOLD_REACHED);
        header.setDestQName(origin);
        header.setFormat(md.getFormat());
        header.setEncoding(md.getEncoding());
        header.setCodedCharSetId(md.getCodedCharSetId());
        ByteArrayOutputStream data = new ByteArrayOutputStream();
        try {
            header.write(new DataOutputStream(data), md.getEncoding(), md.getCodedCharSetId());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        data.writeBytes(stored.data());
        md.setFormat(CMQC.MQFMT_DEAD_LETTER_HEADER);
        put(deadQueue, md, data.toByteArray());
    }

    private static void put(String queue, MQMD md, byte[] data) {
        md.setBackoutCount(0);  // every put does so
        IbmMqDouble.queue(queue).add(new IbmMqDouble.Stored(md, data));
    }
}
