import jakarta.jms.*;
import java.util.*;

/** InteropPeer FACTORY_CLASS URL: serves the commands of PeerProcess in clients.py with a JMS client. */
public class InteropPeer {
    public static void main(String[] arguments) throws Exception {
        var factory = (ConnectionFactory) Class.forName(arguments[0]).getConstructor(String.class).newInstance(arguments[1]);
        try (Connection connection = factory.createConnection(System.getenv("BROKER_USER"), System.getenv("BROKER_PASSWORD"))) {
            connection.start();
            Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE);
            for (Scanner input = new Scanner(System.in); input.hasNextLine(); ) {
                String[] words = input.nextLine().split("\t");
                Destination queue = session.createQueue(words[1]);
                if (words[0].equals("send")) {
                    try (MessageProducer producer = session.createProducer(queue)) {
                        producer.send(withHeaders(create(session, words[2])), DeliveryMode.PERSISTENT, 7, 0);
                    }
                } else {
                    try (MessageConsumer consumer = session.createConsumer(queue)) {
                        print(Objects.requireNonNull(consumer.receive(30_000), "no message on " + queue));
                    }
                }
                System.out.println("done");
            }
        }
    }

    static Message create(Session session, String form) throws JMSException {
        switch (form) {
            case "text": return session.createTextMessage("Zo\u00eb");
            case "emoji": return session.createTextMessage("tea \ud83c\udf75");
            case "xml": return session.createTextMessage("<?xml version='1.0' encoding='ISO-8859-1'?><name>Zo\u00eb</name>");
            case "large text": return session.createTextMessage("Zo\u00eb".repeat(50_000));
            case "json": return session.createTextMessage("{\"name\":\"Zo\u00eb\"}");
            case "object": return session.createObjectMessage("tea");
            case "no body": return session.createMessage();
            case "bytes":
                BytesMessage bytes = session.createBytesMessage();
                bytes.writeBytes(new byte[] {0, -1});
                return bytes;
            case "map":
                MapMessage map = session.createMapMessage();
                map.setInt("id", 17);
                map.setBytes("label", new byte[] {0, -1});
                return map;
            case "stream":
                StreamMessage stream = session.createStreamMessage();
                stream.writeInt(17);
                stream.writeString("tea");
                return stream;
            default: throw new IllegalArgumentException(form);
        }
    }

    static Message withHeaders(Message message) throws JMSException {
        message.setJMSType("order.created");
        message.setJMSCorrelationID("c-1");
        message.setStringProperty("region", "eu");
        message.setStringProperty("mood", "\ud83d\ude00");
        message.setShortProperty("shelf", (short) 12);
        message.setFloatProperty("weight", 0.5f);
        return message;
    }

    static void print(Message message) throws JMSException {
        System.out.println("body\t" + typed(body(message)));
        System.out.println("type\t" + message.getJMSType());
        System.out.println("correlation_id\t" + message.getJMSCorrelationID());
        System.out.println("priority\t" + message.getJMSPriority());
        System.out.println("delivery_mode\t" + message.getJMSDeliveryMode());
        for (Enumeration<?> names = message.getPropertyNames(); names.hasMoreElements(); ) {
            String name = (String) names.nextElement();
            System.out.println(name + "\t" + typed(message.getObjectProperty(name)));
        }
    }

    static Object body(Message message) throws JMSException {
        if (message instanceof TextMessage text) return text.getText();
        if (message instanceof ObjectMessage object) return Optional.of(object.getObject());
        if (message instanceof StreamMessage stream) return List.of(typed(stream.readObject()), typed(stream.readObject()));
        if (message instanceof MapMessage map) {
            var entries = new TreeMap<String, String>();
            for (Enumeration<?> names = map.getMapNames(); names.hasMoreElements(); ) {
                String name = (String) names.nextElement();
                entries.put(name, typed(map.getObject(name)));
            }
            return entries;
        }
        if (message instanceof BytesMessage bytes && bytes.getBodyLength() > 0) {
            byte[] data = new byte[(int) bytes.getBodyLength()];
            bytes.readBytes(data);
            return data;
        }
        return null;
    }

    static String typed(Object value) {
        if (value instanceof byte[] data) return Arrays.toString(data);
        return value == null ? "null" : value.getClass().getSimpleName() + " " + value;
    }
}
