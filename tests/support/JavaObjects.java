import java.io.*;
import java.math.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;

/** Writes the samples of java_objects.txt: `java JavaObjects.java > java_objects.txt`. */
public class JavaObjects {
    enum State { OPEN, CLOSED { } }
    record Line(String article, int quantity) implements Serializable {}
    record Credit(float amount) implements Serializable {}
    record Debit(float amount) implements Serializable {}
    record Ledger(UUID id, List<Object> entries, Map<String, Object> last, Duration term) implements Serializable {}
    static class Document implements Serializable { String orderNo = "A-17"; }
    static class Order extends Document {
        BigDecimal total = new BigDecimal("12345678901234567.10");
        LocalDate due = LocalDate.of(2030, 1, 31);
        State state = State.OPEN;
        List<Line> lines = new ArrayList<>(List.of(new Line("tea", 2)));
        String note;
        transient int cached = 1;
    }
    static class Shadow extends Document { String orderNo = "other"; }
    static class Node implements Serializable { Object next; }
    static class Basket extends ArrayList<String> {}
    static class Swapped implements Serializable {
        String a = "a", b = "b";
        private void writeObject(ObjectOutputStream out) throws IOException { out.writeObject(b); out.writeObject(a); }
    }
    static class Packed implements Serializable {
        String a = "a";
        private void writeObject(ObjectOutputStream out) throws IOException { out.writeUTF(a); }
    }
    static class External implements Externalizable {
        public void writeExternal(ObjectOutput out) throws IOException { out.writeInt(1); }
        public void readExternal(ObjectInput in) {}
    }

    public static void main(String[] arguments) throws IOException {
        write("order", new Order());
        write("text", "Gr\u00fc\u00dfe \0 \u20ac \ud83d\ude00");
        write("null", null);
        writeAll("boxes", true, (byte) -1, 'x', (short) -2, -3, Long.MIN_VALUE, 1.5f, 0.1);
        writeAll("numbers", new BigDecimal("-1234567890123456789012345678901234.50"), new BigDecimal("0.00"),
            new BigDecimal("1E+3"), BigInteger.valueOf(-255));
        write("uuid", UUID.fromString("f81d4fae-7dec-11d0-a765-00a0c91e6bf6"));
        writeAll("times", new Date(-1), Instant.parse("2030-01-31T12:00:00.123456789Z"));
        writeAll("arrays", new byte[] {-1, 0}, new byte[0], new int[][] {{1}, {}}, new char[] {'a'});
        writeAll("enums", State.CLOSED, EnumSet.allOf(State.class), new EnumMap<>(Map.of(State.OPEN, 1)));
        List<String> list = List.of("a");
        Stack<String> stack = new Stack<>();
        stack.push("a");
        writeAll("lists", list, list, stack, new ArrayList<>(list), new LinkedList<>(list), new Vector<>(list), new ArrayDeque<>(list),
            new HashSet<>(list), new LinkedHashSet<>(list), new TreeSet<>(list), new CopyOnWriteArrayList<>(list), Set.of("a"),
            Arrays.asList("a"), list.stream().toList(), Collections.singleton("a"), Collections.singletonList("a"),
            Collections.unmodifiableList(list), Collections.synchronizedList(list));
        Map<String, String> map = Map.of("a", "b");
        Properties properties = new Properties();
        properties.putAll(map);
        Map<String, String> sorted = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);
        sorted.putAll(map);
        writeAll("maps", map, sorted, properties, new Properties(properties), new HashMap<>(map), new LinkedHashMap<>(map),
            new Hashtable<>(map), new ConcurrentHashMap<>(map), Collections.singletonMap("a", "b"),
            Collections.unmodifiableMap(map), Collections.synchronizedMap(map));
        writeAll("empty", Collections.emptyList(), Collections.emptySet(), Collections.emptyMap(), List.of(), new HashMap<>());
        Debit debit = new Debit(19.99f);
        write("debit", debit);
        write("ledger", new Ledger(new UUID(1, 2), List.of(debit, new Credit(19.99f)), Map.of("a", debit), Duration.ofDays(1)));
        ZonedDateTime zoned = ZonedDateTime.parse("2020-03-01T00:00+01:00[Europe/Berlin]");
        writeAll("zoned", zoned, GregorianCalendar.from(zoned));

        write("shadow", new Shadow());
        write("basket", new Basket());
        write("swapped", new Swapped());
        write("packed", new Packed());
        write("external", new External());
        write("period", Period.ZERO);
        write("uri", java.net.URI.create("urn:a"));
        writeAll("mixed", new Packed(), new External(), new Swapped(), new Basket(), Period.ZERO, "end");
        write("far", LocalDate.MAX);
        write("class", String.class);
        write("hangul", List.of("\ud55c\ud83d\ude00\ud000\ud7ff", '\ud55c', 0xed959c, new byte[] {-19, -107, -100}));
        write("surrogate", "\ud83d\ud55c");
        write("exponent", new BigDecimal("1E+999999999"));
        write("bean_key", Map.of(new Document(), 1));
        write("equal_keys", new HashMap<>(Map.of(1, "a", 1L, "b")));
        Node cycle = new Node();
        cycle.next = new ArrayList<>(List.of(cycle));
        write("cycle", cycle);
        Object deep = null, wide = null;
        for (int level = 0; level < 65; level++) deep = new Object[] {deep};
        for (int level = 0; level < 40; level++) wide = new Object[] {wide, wide};
        write("deep", deep);
        write("wide", wide);
    }

    static void writeAll(String name, Object... values) throws IOException {
        write(name, values);
    }

    static void write(String name, Object value) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        try (ObjectOutputStream out = new ObjectOutputStream(bytes)) {
            out.writeObject(value);
        }
        System.out.println(name + " " + Base64.getEncoder().encodeToString(bytes.toByteArray()));
    }
}
