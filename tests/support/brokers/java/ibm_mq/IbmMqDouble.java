import com.ibm.mq.MQException;
import com.ibm.mq.jmqi.MQMD;
import com.ibm.mq.jms.MQConnectionFactory;
import com.ibm.mq.jms.MQDestination;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import javax.jms.*;

/**
 * A queue manager inside the process, behind IBM's real factory, destination and message classes. It opens no socket.
 *
 * <p>IBM's code decides which properties are accepted, and converts messages to and from an MQMD and data (see MqCodec). Connections,
 * sessions, queues and selectors are imitations, so they prove nothing about IBM MQ. There are no reports, expiry or priority order.
 * Tests set the switches and read the counters through JPype. Faults fails a chosen call, ReadAheadBuffer has the client's read ahead,
 * and Backout has BOTHRESH and BOQNAME. Those follow IBM's documentation.
 */
public class IbmMqDouble extends MQConnectionFactory {
    /** A message as the queue manager holds it. It keeps its place in the queue when it is backed out. */
    public record Stored(MQMD md, byte[] data, long place) implements Comparable<Stored> {
        private static final AtomicLong places = new AtomicLong();

        Stored(MQMD md, byte[] data) { this(md, data, places.incrementAndGet()); }

        boolean isPersistent() { return md.getPersistence() != 0; }

        Stored inPlaceOf(Stored other) { return new Stored(md, data, other.place); }

        @Override
        public int compareTo(Stored other) { return Long.compare(place, other.place); }
    }

    /**
     * Queues that cannot be opened (2085). All others exist, except on the queue manager UNKNOWN (2087). Those whose names start with
     * "AMQ." or "DYNAMIC." are temporary dynamic queues, which refuse persistent messages (2048). A put to a queue that went missing
     * after it was opened gives 2052.
     */
    public static final Set<String> missing = ConcurrentHashMap.newKeySet();
    /** Queues that the user may not open (2035). The variable FORBIDDEN_QUEUE can name the first one. */
    public static final Set<String> forbidden = ConcurrentHashMap.newKeySet();
    /** Queues with GET(DISABLED) (2016), and with PUT(DISABLED) (2051). */
    public static final Set<String> getDisabled = ConcurrentHashMap.newKeySet(), putDisabled = ConcurrentHashMap.newKeySet();
    /** The channel's limits: a further session gives 2537, and a longer message 2010. */
    public static final AtomicInteger maxSessions = new AtomicInteger(Integer.MAX_VALUE), maxLength = new AtomicInteger(Integer.MAX_VALUE);
    /** Queues with NOSHARE, on which a second open consumer gives 2042. */
    public static final Set<String> noShare = ConcurrentHashMap.newKeySet();
    /** MAXHANDS: a session's further producer or consumer gives 2017. */
    public static final AtomicInteger maxHandles = new AtomicInteger(Integer.MAX_VALUE);
    /** The number of coming commits that are backed out instead (2003). */
    public static final AtomicInteger failingCommits = new AtomicInteger();
    /**
     * Every other `receive` with a timeout of up to this many milliseconds returns nothing, and the next call overtakes its message.
     * Another vendor's client behaves so, not IBM's.
     */
    public static final AtomicInteger transitTime = new AtomicInteger();

    public static final AtomicInteger connects = new AtomicInteger(), openSessions = new AtomicInteger(), peakSessions = new AtomicInteger();
    public static final AtomicInteger opens = new AtomicInteger(), gets = new AtomicInteger(), commits = new AtomicInteger();
    /** The received Java messages, which show what the client keeps on the heap. */
    public static final Deque<java.lang.ref.WeakReference<Message>> received = new ConcurrentLinkedDeque<>();
    /** If set, any login but an empty user with this password gives 2035. */
    public static volatile String token;
    /** The topic string of the last `createTopic`. */
    public static volatile String lastTopic;
    /** The destination of the last consumer or browser. */
    public static volatile MQDestination lastSource;

    private static final Map<String, NavigableSet<Stored>> queues = new ConcurrentHashMap<>();
    private static final Set<DoubleConnection> connections = ConcurrentHashMap.newKeySet();

    static {
        Optional.ofNullable(System.getenv("FORBIDDEN_QUEUE")).ifPresent(forbidden::add);
    }

    /** Returns the descriptor of a persistent UTF-8 text. */
    public static MQMD descriptor() {
        MQMD md = MqCodec.ENVIRONMENT.newMQMD();
        md.setFormat("MQSTR   ");
        md.setCodedCharSetId(1208);
        md.setPersistence(1);
        md.setPriority(4);
        return md;
    }

    /** Puts a message as a program without JMS would. */
    public static void put(String queue, MQMD md, byte[] data) {
        MqCodec.stamp(md);
        queue(queue).add(new Stored(md, data));
    }

    /** Puts a message with an unknown CCSID. `receive` throws for it, as IBM's client does if no backout queue takes it. */
    public static void putUnparsable(String queue) {
        MQMD md = descriptor();
        md.setCodedCharSetId(1027);
        put(queue, md, new byte[] {1});
    }

    /** Removes and returns the first message, or null. */
    public static Stored get(String queue) {
        return queue(queue).pollFirst();
    }

    public static int depth(String queue) {
        return queue(queue).size();
    }

    /** Fails every open connection with 2009. */
    public static void breakConnections() {
        connections.forEach(DoubleConnection::fail);
    }

    /** Ends every open connection without a report to its ExceptionListener, as the death of the client's process does. */
    public static void dropConnections() {
        connections.forEach(DoubleConnection::drop);
    }

    /** Empties the queues and turns the switches off. */
    public static void reset() {
        queues.values().forEach(Set::clear);
        List.of(missing, forbidden, getDisabled, putDisabled, noShare).forEach(Set::clear);
        List.of(maxSessions, maxLength, maxHandles).forEach(limit -> limit.set(Integer.MAX_VALUE));
        received.clear();
        Faults.clear();
        ReadAheadBuffer.reset();
        Backout.reset();
        failingCommits.set(0);
        transitTime.set(0);
        peakSessions.set(openSessions.get());
    }

    static NavigableSet<Stored> queue(String name) {
        return queues.computeIfAbsent(name, absent -> new ConcurrentSkipListSet<>());
    }

    static JMSException failure(int reason, String text) {
        JMSException error = new JMSException(text);
        error.setLinkedException(new MQException(2, reason, text));
        return error;
    }

    @Override
    public Connection createConnection() throws JMSException {
        return createConnection(null, null);
    }

    @Override
    public Connection createConnection(String user, String password) throws JMSException {
        if (token != null && !("".equals(user) && token.equals(password))) throw failure(2035, "the login was refused");
        connects.incrementAndGet();
        DoubleConnection connection = new DoubleConnection();
        connections.add(connection);
        return Partial.of(Connection.class, connection);
    }

    public static class DoubleConnection {
        final List<DoubleSession> sessions = new CopyOnWriteArrayList<>();
        volatile boolean isBroken;
        private volatile ExceptionListener listener;

        public Session createSession(boolean transacted, int mode) throws JMSException {
            return Partial.of(Session.class, new DoubleSession(this, transacted ? Session.SESSION_TRANSACTED : mode));
        }

        public ConnectionMetaData getMetaData() {
            return Partial.of(ConnectionMetaData.class, new Object() {
                public int getJMSMajorVersion() { return 2; }
                public String getJMSProviderName() { return "IBM MQ double"; }
                public String getProviderVersion() { return "9.4"; }
            });
        }

        public void setExceptionListener(ExceptionListener listener) {
            this.listener = listener;
        }

        public void setClientID(String id) {}

        public void start() {}

        public void close() {
            connections.remove(this);
            sessions.forEach(DoubleSession::close);
        }

        void drop() {
            isBroken = true;
            close();
        }

        void fail() {
            drop();
            report(failure(2009, "the connection is broken"));
        }

        void report(JMSException error) {
            ExceptionListener current = listener;
            if (current != null) current.onException(error);
        }
    }
}
