import java.io.*;
import java.math.*;
import java.time.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.stream.*;

/** `java RandomBeans.java SEED COUNT` prints one bean per line: its serialized form, and Java's own view of its values as JSON. */
public class RandomBeans {
    enum State { OPEN, CLOSED { } }
    record Pair(Object first, Object second) implements Serializable {}
    static class Base implements Serializable { Object detail; }
    static class Bean extends Base {
        boolean z = random.nextBoolean();
        byte b = (byte) random.nextInt();
        char c = (char) random.nextInt(0xD800);
        short s = (short) random.nextInt();
        int i = random.nextInt();
        long j = random.nextLong();
        float f = price();
        double d = random.nextGaussian();
    }

    static final List<String> ZONES = List.of("UTC", "Europe/Berlin", "America/St_Johns", "Australia/Lord_Howe", "GMT+05:45");
    static Random random;

    public static void main(String[] arguments) throws Exception {
        random = new Random(Long.parseLong(arguments[0]));
        for (int number = 0; number < Integer.parseInt(arguments[1]); number++) {
            TimeZone.setDefault(TimeZone.getTimeZone(pick(ZONES)));
            // Take each kind in turn, so that a short run covers all of them.
            List<Object> scalars = scalars(), containers = containers(2);
            Bean bean = new Bean();
            bean.detail = new Pair(scalars.get(number % scalars.size()), containers.get(number % containers.size()));
            ByteArrayOutputStream bytes = new ByteArrayOutputStream();
            try (ObjectOutputStream out = new ObjectOutputStream(bytes)) {
                out.writeObject(bean);
            }
            System.out.println(Base64.getEncoder().encodeToString(bytes.toByteArray()) + " " + expected(bean));
        }
    }

    static <T> T pick(List<T> choices) { return choices.get(random.nextInt(choices.size())); }

    static float price() { return random.nextInt(-999_999, 999_999) / 100f; }

    static String text() {
        return random.ints(random.nextInt(6), 0, pick(List.of(0x80, 0x10000, 0x20000))).filter(code -> code < 0xD800 || code > 0xDFFF)
            .mapToObj(Character::toString).collect(Collectors.joining());
    }

    static List<Object> scalars() {
        long unit = pick(List.of(1, 60, 3600, 86400));
        Instant instant = Instant.ofEpochSecond(random.nextLong(-2_000_000_000L, 4_000_000_000L) / unit * unit,
            pick(List.of(0, random.nextInt(1_000_000_000))));
        ZonedDateTime zoned = instant.atZone(ZoneId.of(pick(ZONES)));
        ZoneOffset offset = ZoneOffset.ofTotalSeconds(random.nextInt(-72, 73) * pick(List.of(7, 900)));
        Locale locale = Locale.forLanguageTag(pick(List.of("", "de", "th-TH", "sr-Latn-RS", "sl-rozaj-biske", "ja-JP-u-ca-japanese")));
        Calendar calendar = Calendar.getInstance(locale);
        long millis = instant.toEpochMilli();
        calendar.setTimeInMillis(millis);
        BigInteger big = new BigInteger(150, random).subtract(BigInteger.TWO.pow(149));
        return Arrays.asList(null, text(), pick(List.of(State.values())), random.nextBoolean(), (byte) millis, (short) millis,
            (int) millis, millis, (char) random.nextInt(0xD800), price(), random.nextDouble(), big,
            new BigDecimal(big, random.nextInt(-9, 60)), new UUID(random.nextLong(), random.nextLong()), big.toByteArray(),
            new float[] {price()}, new long[][] {{millis}, {}}, instant, zoned, instant.atZone(offset), instant.atOffset(offset),
            ZonedDateTime.parse("2020-10-25T02:30+01:00[Europe/Berlin]"), zoned.toLocalDate(), zoned.toLocalTime(),
            zoned.toLocalDateTime(), Duration.between(Instant.EPOCH, instant), new Date(millis), new java.sql.Date(millis),
            new java.sql.Time(millis), java.sql.Timestamp.from(instant), calendar, GregorianCalendar.from(zoned), locale,
            Currency.getInstance(pick(List.of("EUR", "JPY"))));
    }

    static List<Object> containers(int depth) {
        Map<String, Object> map = new HashMap<>();
        for (int left = random.nextInt(5); left > 0; left--) {
            Object value = pick(depth > 0 && random.nextInt(3) == 0 ? containers(depth - 1) : scalars());
            map.put(text(), value == null ? new Bean() : value);
        }
        List<Object> list = new ArrayList<>(map.values());
        Stack<Object> stack = new Stack<>();
        stack.addAll(list);
        Properties properties = new Properties();
        properties.putAll(map);
        return List.of(list, stack, list.toArray(), new LinkedList<>(list), new Vector<>(list), new ArrayDeque<>(list),
            new CopyOnWriteArrayList<>(list), new HashSet<>(map.keySet()), new LinkedHashSet<>(list), new TreeSet<>(map.keySet()),
            EnumSet.allOf(State.class), List.copyOf(list), Set.of(text()), Arrays.asList(list, list), map, properties,
            new LinkedHashMap<>(map), new TreeMap<>(map), new Hashtable<>(map), new ConcurrentHashMap<>(map), Map.copyOf(map),
            new EnumMap<>(Map.of(State.OPEN, list)), Collections.emptyList(), Collections.emptySet(), Collections.emptyMap(),
            Collections.emptySortedSet(), Collections.emptySortedMap(), Collections.singleton(map), Collections.singletonList(map),
            Collections.singletonMap(text(), list), Collections.unmodifiableList(list), Collections.unmodifiableMap(map),
            Collections.synchronizedList(list), Collections.synchronizedSortedMap(new TreeMap<>(map)));
    }

    /** Returns a JSON array of the Python type and the value. */
    static String expected(Object value) {
        if (value == null) return tagged("None", "");
        if (value instanceof Boolean) return tagged("bool", value);
        if (value instanceof Float || value instanceof Double) return tagged("float", value);
        if (value instanceof BigDecimal) return tagged("Decimal", value);
        if (value instanceof Number) return tagged("int", value);
        if (value instanceof UUID) return tagged("UUID", value);
        if (value instanceof byte[] bytes) return tagged("bytes", HexFormat.of().formatHex(bytes));
        if (value instanceof LocalDate) return tagged("date", value);
        if (value instanceof LocalTime) return tagged("time", value);
        if (value instanceof Duration duration) return tagged("timedelta", Math.floorDiv(duration.toNanos(), 1000));
        if (value instanceof Instant || value instanceof LocalDateTime || value instanceof OffsetDateTime) return tagged("datetime", value);
        if (value instanceof ZonedDateTime zoned) return expected(zoned.toOffsetDateTime());
        if (value instanceof Calendar calendar) return expected(calendar.toInstant().atZone(calendar.getTimeZone().toZoneId()));
        if (value instanceof java.sql.Timestamp timestamp) return expected(timestamp.toInstant());
        if (value instanceof Date date) return expected(Instant.ofEpochMilli(date.getTime()));
        if (value instanceof Locale locale) return expected(locale.toLanguageTag());
        if (value instanceof Map<?, ?> map) return fields("dict", map);
        if (value instanceof Pair pair) {
            Map<String, Object> fields = new HashMap<>(Map.of("second", pair.second));
            fields.put("first", pair.first);
            return fields(Pair.class.getName(), fields);
        }
        if (value instanceof Bean bean) {
            Map<String, Object> fields = new HashMap<>(
                Map.of("z", bean.z, "b", bean.b, "c", bean.c, "s", bean.s, "i", bean.i, "j", bean.j, "f", bean.f, "d", bean.d));
            fields.put("detail", bean.detail);
            return fields(Bean.class.getName(), fields);
        }
        if (value instanceof Collection<?> collection) return expected(collection.toArray());
        if (!value.getClass().isArray()) return tagged("str", value);
        return IntStream.range(0, java.lang.reflect.Array.getLength(value))
            .mapToObj(index -> expected(java.lang.reflect.Array.get(value, index))).collect(Collectors.joining(",", "[\"list\",[", "]]"));
    }

    static String fields(String type, Map<?, ?> map) {
        return map.entrySet().stream().map(entry -> quoted(entry.getKey()) + ":" + expected(entry.getValue()))
            .collect(Collectors.joining(",", "[" + quoted(type) + ",{", "}]"));
    }

    static String tagged(String type, Object value) { return "[" + quoted(type) + "," + quoted(value) + "]"; }

    static String quoted(Object value) {
        return value.toString().chars().mapToObj(code -> "\\u" + HexFormat.of().toHexDigits((char) code))
            .collect(Collectors.joining("", "\"", "\""));
    }
}
