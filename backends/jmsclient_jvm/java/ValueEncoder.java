package jmsclient;

import static jmsclient.MessageReader.invoke;
import static jmsclient.MessageReader.plain;

import java.io.IOException;
import java.lang.reflect.Array;
import java.nio.ByteBuffer;
import java.util.Base64;
import java.util.Collections;
import java.util.Date;
import java.util.Enumeration;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.StringJoiner;
import java.util.UUID;

/**
 * Encodes the values of maps, streams and properties as JSON, which codec/values.py reads.
 *
 * <p>A value whose type JSON would lose is [type, payload]. An outermost value of a type that JMS does not define has its toString()
 * as a third element, because histories may hold keys that were derived from that text.
 */
final class ValueEncoder {
    private static final int MAX_DEPTH = 64;
    private final Class<?> mapMessage;

    ValueEncoder(Class<?> mapMessage) {
        this.mapMessage = mapMessage;
    }

    /** Encodes a property. An unknown type does not fail it, because the other properties identify the message. */
    String property(Object value) {
        try {
            return encode(value, 0);
        } catch (Exception unknown) {
            return tagged("unknown", plain(value));
        }
    }

    String encode(Object value, int depth) throws Exception {
        if (value == null || value instanceof Long || value instanceof Boolean || isText(value)) return plain(value);
        if (value instanceof byte[]) return tagged("bytes", base64((byte[]) value));
        if (value instanceof Number || value instanceof Character || value instanceof UUID) {
            return tagged(value.getClass().getSimpleName(), plain(value.toString()));
        }
        if (depth == MAX_DEPTH) throw new IOException("a value is nested more than " + MAX_DEPTH + " levels deep");
        String text = depth == 0 ? "," + plain(value) : "";
        if (value instanceof Date) return tagged("Date", ((Date) value).getTime() + text);
        if (value instanceof List) return tagged("List", elements(((List<?>) value).toArray(), depth) + text);
        if (value.getClass().isArray()) return tagged(value.getClass().getSimpleName(), elements(value, depth) + text);
        if (value instanceof Map) return tagged("Map", entries((Map<?, ?>) value, depth) + text);
        if (mapMessage.isInstance(value)) return tagged("MapMessage", entries(toMap(value), depth) + text);
        if (value.getClass().getName().endsWith(".amqp.Binary")) {
            ByteBuffer buffer = (ByteBuffer) invoke(value.getClass().getMethod("asByteBuffer"), value);
            return tagged("bytes", base64(ByteBuffer.allocate(buffer.remaining()).put(buffer).array()) + text);
        }
        throw new IOException("it holds a " + value.getClass().getName() + ", which has no Python equivalent; send a JMS type");
    }

    /** ActiveMQ Classic leaves nested strings in a UTF8Buffer. */
    private static boolean isText(Object value) {
        return value instanceof CharSequence || value != null && value.getClass().getName().endsWith(".UTF8Buffer");
    }

    private String elements(Object array, int depth) throws Exception {
        StringJoiner json = new StringJoiner(",", "[", "]");
        for (int index = 0; index < Array.getLength(array); index++) json.add(encode(Array.get(array, index), depth + 1));
        return json.toString();
    }

    private String entries(Map<?, ?> map, int depth) throws Exception {
        StringJoiner json = new StringJoiner(",", "{", "}");
        for (Map.Entry<?, ?> entry : map.entrySet()) {
            if (!isText(entry.getKey())) throw new IOException("a nested map has a key that is not text; send text keys");
            json.add(plain(entry.getKey()) + ":" + encode(entry.getValue(), depth + 1));
        }
        return json.toString();
    }

    private Map<?, ?> toMap(Object message) throws Exception {
        Map<Object, Object> map = new LinkedHashMap<>();
        for (Object name : Collections.list((Enumeration<?>) invoke(mapMessage.getMethod("getMapNames"), message))) {
            map.put(name, invoke(mapMessage.getMethod("getObject", String.class), message, name));
        }
        return map;
    }

    private static String tagged(String type, String payload) {
        return "[\"" + type + "\"," + payload + "]";
    }

    private static String base64(byte[] data) {
        return '"' + Base64.getEncoder().encodeToString(data) + '"';
    }
}
