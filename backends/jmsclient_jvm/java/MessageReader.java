package jmsclient;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.ObjectOutputStream;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Enumeration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.function.BooleanSupplier;
import java.util.zip.InflaterInputStream;

/**
 * Receives and reads whole messages in one call from Python, because every call releases the GIL and has to win it back.
 *
 * <p>The result is a JSON array with one array per message, a line feed and the raw bodies; decoding.py reads it. Reflection lets
 * one class serve javax.jms and jakarta.jms. Not thread-safe. Run `make jar` after a change.
 */
public final class MessageReader {
    private static final String[] HEADERS = {
        "getJMSMessageID", "getJMSDeliveryMode", "getJMSPriority", "getJMSTimestamp", "getJMSExpiration", "getJMSDeliveryTime",
        "getJMSType",
    };
    private static final String DELIVERY_COUNT = "JMSXDeliveryCount";
    private static final String BINARY_ID_GETTER = "getJMSCorrelationIDAsBytes";
    private static final byte[] EMPTY = {}, UNSET_MQ_ID = new byte[24];
    private static final byte[] SERIALIZATION_MAGIC = {(byte) 0xAC, (byte) 0xED, 0, 5};
    private static final Object NON_PERSISTENT = 1;
    private static final int MAX_BATCH_BYTES = 1 << 20, MAX_INFLATED_BYTES = 64 << 20;
    private static final long MAX_BATCH_NANOSECONDS = 20_000_000, MAX_GROUP_NANOSECONDS = 500_000_000;
    /** The longest wait for the next message of a batch, and of a group, which should not end because the broker is far away. */
    private static final long BATCH_GAP_MILLISECONDS = 1, GROUP_GAP_MILLISECONDS = 10;
    private static final long TIMER_SLACK_NANOSECONDS = 2_000_000;

    /** The messages of the last call. */
    public final List<Object> messages = new ArrayList<>();
    /** The message that was read last. */
    public Object message;
    /** The exception that ended the last batch early, or null. */
    public Exception failure;
    /** Whether the last call ended in a timeout, or got a message that may have been on its way during one. */
    public boolean racedTimeout;
    /** Whether to report each message's JMSDestination, as text that serves only to tell destinations apart. */
    public boolean readsDestination;
    /** Whether to ask for a binary correlation id if a message has no text id. */
    public boolean readsBinaryId = true;

    private final Map<String, Method> methods = new HashMap<>();
    private final Class<?> text, bytes, map, stream, object, endOfStream;
    private final Method receive, receiveNoWait;
    private final ValueEncoder values;
    private final String[] hidden;
    private final boolean mayWaitInBatch;
    private final Map<Class<?>, Method> acknowledgers = new HashMap<>();
    private StringBuilder json;
    private final List<byte[]> bodies = new ArrayList<>();
    private int bodyBytes;
    private byte[] raw;
    private Object deliveryCount;
    /** After a timeout, the nanoseconds within which a message arrives that the broker had already sent. Otherwise 0. */
    private long transitNanoseconds;

    /**
     * Takes the provider's Message interface, the prefixes of properties to leave out, and whether a batch may wait briefly
     * for its next message. With some clients, the next call overtakes a message that was on its way when that wait ended.
     */
    public MessageReader(Class<?> api, String[] hidden, boolean mayWaitInBatch) throws ReflectiveOperationException {
        this.hidden = hidden;
        this.mayWaitInBatch = mayWaitInBatch;
        text = sibling(api, "TextMessage");
        bytes = sibling(api, "BytesMessage");
        map = sibling(api, "MapMessage");
        values = new ValueEncoder(map);
        stream = sibling(api, "StreamMessage");
        object = sibling(api, "ObjectMessage");
        endOfStream = sibling(api, "MessageEOFException");
        receive = sibling(api, "MessageConsumer").getMethod("receive", long.class);
        receiveNoWait = sibling(api, "MessageConsumer").getMethod("receiveNoWait");
        for (Class<?> type : new Class<?>[] {text, bytes, map, stream}) {
            for (Method method : type.getMethods()) methods.put(method.getName(), method);
        }
        methods.put("readBytes", bytes.getMethod("readBytes", byte[].class));
    }

    /** Returns the consumer's next message, or null after the timeout. A timeout of 0 does not wait. */
    public byte[] receive(Object consumer, long milliseconds) throws Exception {
        racedTimeout = false;
        Object received = next(consumer, milliseconds, 1);
        return received == null ? null : read(received);
    }

    /**
     * Returns up to `limit` messages from a consumer or an Inbox, or null after the timeout. Only the first is waited for.
     *
     * @param endsAtPersistent a persistent message is the last one
     * @param acknowledge null, or the methods to call in a chain on each non-persistent message, joined by dots
     */
    public byte[] receiveMany(Object source, long milliseconds, int limit, boolean endsAtPersistent, String acknowledge)
            throws Exception {
        BooleanSupplier isLast = () -> endsAtPersistent && isPersistent();
        return receiveMany(source, milliseconds, limit, isLast, acknowledge, BATCH_GAP_MILLISECONDS, MAX_BATCH_NANOSECONDS);
    }

    /**
     * Returns up to `limit` messages that will be committed together, or null after the timeout. A redelivered message is the last
     * one, so that the members of a group that was rolled back cannot use up each other's deliveries.
     */
    byte[] receiveGroup(Object consumer, long milliseconds, int limit) throws Exception {
        BooleanSupplier isLast = () -> deliveryCount instanceof Integer && (Integer) deliveryCount > 1;
        return receiveMany(consumer, milliseconds, limit, isLast, null, GROUP_GAP_MILLISECONDS, MAX_GROUP_NANOSECONDS);
    }

    private byte[] receiveMany(Object source, long milliseconds, int limit, BooleanSupplier isLast, String acknowledge,
            long maxGap, long maxNanoseconds) throws Exception {
        failure = null;
        racedTimeout = false;
        Object received = next(source, milliseconds, limit);
        if (received == null) return null;
        begin();
        String[] chain = acknowledge == null ? new String[0] : acknowledge.split("\\.");
        long end = System.nanoTime() + maxNanoseconds;
        long gap = mayWaitInBatch || source instanceof Inbox ? Math.min(milliseconds, maxGap) : 0;
        while (received != null) {
            append(received);
            if (isLast.getAsBoolean()) break;
            callChain(chain);
            int left = limit - messages.size();
            if (left == 0 || json.length() + bodyBytes > MAX_BATCH_BYTES || System.nanoTime() - end > 0) break;
            try {
                received = next(source, gap, left);
            } catch (Exception thrown) {
                failure = thrown;  // the earlier messages may be acknowledged, so they must be returned
                break;
            }
        }
        return end();
    }

    boolean isPersistent() {
        return !NON_PERSISTENT.equals(optional("getJMSDeliveryMode"));
    }

    /** Encodes one message. */
    public byte[] read(Object received) {
        begin();
        append(received);
        return end();
    }

    private Object next(Object source, long milliseconds, int wanted) throws Exception {
        if (source instanceof Inbox) return ((Inbox) source).receive(milliseconds, wanted);
        long start = System.nanoTime();
        Object received = milliseconds == 0 ? invoke(receiveNoWait, source) : invoke(receive, source, milliseconds);
        long waited = System.nanoTime() - start, overrun = waited - milliseconds * 1_000_000 + TIMER_SLACK_NANOSECONDS;
        racedTimeout |= received == null || overrun > 0 || waited < transitNanoseconds;
        transitNanoseconds = received == null ? overrun : 0;  // an empty poll overruns its timeout by a round trip
        return received;
    }

    private void callChain(String[] names) throws Exception {
        Object target = message;
        for (String name : names) {
            Method method = acknowledgers.get(target.getClass());
            if (method == null) acknowledgers.put(target.getClass(), method = target.getClass().getMethod(name));
            target = invoke(method, target);
        }
    }

    private void begin() {
        messages.clear();
        json = new StringBuilder(512).append('[');
        bodies.clear();
        bodyBytes = 0;
    }

    /** Encodes the headers, delivery count, whether there is a JMSReplyTo, properties, kind, body, any read error and raw length. */
    private void append(Object received) {
        json.append(messages.isEmpty() ? "[" : ",[");
        messages.add(message = received);
        raw = EMPTY;
        for (String header : HEADERS) json.append(plain(optional(header))).append(',');
        json.append(correlationId()).append(',').append(plain(readsDestination ? optional("getJMSDestination") : null)).append(',');
        deliveryCount = optional("getIntProperty", DELIVERY_COUNT);
        json.append(plain(deliveryCount)).append(',').append(optional("getJMSReplyTo") != null);
        String properties = "{}", body = "\"message\",null", error = null;
        try {
            properties = entries("getPropertyNames", "getObjectProperty", true);
            body = body();
        } catch (Exception unreadable) {
            error = unreadable.toString();
            raw = serializedMessage();
        }
        json.append(',').append(properties).append(',').append(body).append(',').append(plain(error));
        json.append(',').append(raw.length).append(']');
        bodies.add(raw);
        bodyBytes += raw.length;
    }

    private byte[] end() {
        byte[] head = json.append("]\n").toString().getBytes(StandardCharsets.UTF_8);
        ByteBuffer result = ByteBuffer.allocate(head.length + bodyBytes).put(head);
        bodies.forEach(result::put);
        bodies.clear();
        json = null;
        raw = EMPTY;
        return result.array();
    }

    /** Encodes the correlation id as text, or as bytes if the client has no text for it. */
    private String correlationId() {
        Object id = optional("getJMSCorrelationID");
        if (id != null || !readsBinaryId) return plain(id);
        try {
            byte[] data = (byte[]) call(BINARY_ID_GETTER);
            if (data != null && data.length > 0 && !Arrays.equals(data, UNSET_MQ_ID)) return values.property(data);
        } catch (Exception | AbstractMethodError unsupported) {
            readsBinaryId = false;  // JMS makes it optional, and an exception per message would be slow
        }
        return "null";
    }

    private boolean isHidden(String property) {
        for (String prefix : hidden) {
            if (property.startsWith(prefix)) return true;
        }
        return property.equals(DELIVERY_COUNT);
    }

    private String body() throws Exception {
        if (text.isInstance(message)) return "\"text\"," + text((String) call("getText"));
        if (map.isInstance(message)) return "\"map\"," + entries("getMapNames", "getObject", false);
        if (stream.isInstance(message)) return "\"stream\"," + elements();
        if (bytes.isInstance(message)) {
            raw = new byte[Math.toIntExact((Long) call("getBodyLength"))];
            if (raw.length > 0) call("readBytes", (Object) raw);
            return "\"bytes\",null";
        }
        if (object.isInstance(message)) {
            raw = serializedObject(message, 3);
            if (raw == null) raw = inflatedObject();
            if (raw == null) throw new IOException("the ObjectMessage is empty, or its client does not expose the serialized body");
            return "\"object\",null";
        }
        return "\"message\",null";
    }

    /** Passes a text as the raw body, which needs no escaping. UTF-8 cannot hold a lone surrogate, so such a text stays JSON. */
    private String text(String body) {
        if (body == null || body.isEmpty()) return plain(body);
        for (int index = 0; index < body.length(); index++) {
            if (Character.isSurrogate(body.charAt(index)) && Character.isBmpCodePoint(body.codePointAt(index++))) return plain(body);
        }
        raw = body.getBytes(StandardCharsets.UTF_8);
        return "null";
    }

    private String entries(String lister, String getter, boolean areProperties) throws Exception {
        StringJoiner json = new StringJoiner(",", "{", "}");
        for (Object name : Collections.list((Enumeration<?>) call(lister))) {
            if (areProperties && isHidden(name.toString())) continue;
            Object value = call(getter, name);
            json.add(plain(name) + ":" + (areProperties ? values.property(value) : values.encode(value, 0)));
        }
        return json.toString();
    }

    private String elements() throws Exception {
        StringJoiner json = new StringJoiner(",", "[", "]");
        try {
            while (true) json.add(values.encode(call("readObject"), 0));
        } catch (Exception thrown) {
            if (!endOfStream.isInstance(thrown)) throw thrown;
        }
        return json.toString();
    }

    /** Finds an ObjectMessage's bytes in its fields. JMS offers only getObject(), which would run code that the sender chose. */
    private static byte[] serializedObject(Object value, int depth) {
        if (value instanceof byte[]) {
            return Arrays.equals(Arrays.copyOf((byte[]) value, 4), SERIALIZATION_MAGIC) ? (byte[]) value : null;
        }
        if (value == null || depth == 0) return null;
        for (Class<?> type = value.getClass(); type.getClassLoader() != null; type = type.getSuperclass()) {
            for (Field field : type.getDeclaredFields()) {
                // Other fields may lead to the session, and from there to the body of another message.
                boolean holdsBody = field.getName().matches("(?i).*(body|bytes|content|data|payload|objectMessage).*");
                if (!holdsBody || Modifier.isStatic(field.getModifiers())) continue;
                try {
                    field.setAccessible(true);
                    byte[] found = serializedObject(field.get(value), depth - 1);
                    if (found != null) return found;
                } catch (IllegalAccessException | RuntimeException inaccessible) {
                    continue;
                }
            }
        }
        return null;
    }

    /** Returns the bytes of an ObjectMessage that ActiveMQ Classic has compressed, or null for any other message. */
    private byte[] inflatedObject() throws Exception {
        InputStream compressed;
        try {
            Object content = Boolean.TRUE.equals(get(message, "isCompressed")) ? get(message, "getContent") : null;
            if (content == null) return null;
            byte[] data = (byte[]) get(content, "getData");
            compressed = new ByteArrayInputStream(data, (Integer) get(content, "getOffset"), (Integer) get(content, "getLength"));
        } catch (ReflectiveOperationException otherProvider) {
            return null;
        }
        try (InputStream in = new InflaterInputStream(compressed)) {
            byte[] inflated = in.readNBytes(MAX_INFLATED_BYTES);
            if (in.read() < 0) return inflated;
        }
        throw new IOException("the compressed ObjectMessage expands to more than " + MAX_INFLATED_BYTES + " bytes; send it uncompressed");
    }

    private static Object get(Object target, String getter) throws Exception {
        return invoke(target.getClass().getMethod(getter), target);
    }

    /** Returns the provider's own serialized form of an unreadable message, if it has one. */
    private byte[] serializedMessage() {
        ByteArrayOutputStream buffer = new ByteArrayOutputStream();
        try (ObjectOutputStream out = new ObjectOutputStream(buffer)) {
            out.writeObject(message);
        } catch (IOException | RuntimeException notSerializable) {
            return EMPTY;
        }
        return buffer.toByteArray();
    }

    static String plain(Object value) {
        if (value == null || value instanceof Boolean || value instanceof Number) return String.valueOf(value);
        String source = value.toString();
        StringBuilder json = new StringBuilder(source.length() + 16).append('"');
        int start = 0;
        for (int index = 0; index < source.length(); index++) {
            char unit = source.charAt(index);
            if (unit < ' ' || unit == '"' || unit == '\\' || Character.isSurrogate(unit)) {
                json.append(source, start, index).append("\\u").append(Integer.toHexString(0x10000 | unit), 1, 5);
                start = index + 1;
            }
        }
        return json.append(source.substring(start)).append('"').toString();
    }

    /** Returns null if the provider lacks this header or cannot read it. */
    private Object optional(String name, Object... arguments) {
        try {
            return methods.containsKey(name) ? call(name, arguments) : null;
        } catch (AbstractMethodError olderProvider) {
            methods.remove(name);
            return null;
        } catch (Exception unreadable) {
            return null;
        }
    }

    private Object call(String name, Object... arguments) throws Exception {
        return invoke(methods.get(name), message, arguments);
    }

    static Object invoke(Method method, Object target, Object... arguments) throws Exception {
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException wrapper) {
            if (wrapper.getCause() instanceof Error) throw (Error) wrapper.getCause();
            throw convertible((Exception) wrapper.getCause());
        }
    }

    /** Replaces an exception whose message has an unpaired surrogate, at which JPype ends the process. IBM's client quotes bodies. */
    private static Exception convertible(Exception error) {
        String message = error.getMessage();
        if (message == null || StandardCharsets.UTF_8.newEncoder().canEncode(message)) return error;
        return new Exception(new String(error.toString().getBytes(StandardCharsets.UTF_8), StandardCharsets.UTF_8));
    }

    static Class<?> sibling(Class<?> api, String name) throws ClassNotFoundException {
        return Class.forName(api.getName().replace("Message", name), false, api.getClassLoader());
    }
}
