import javax.jms.*;
import org.apache.activemq.artemis.api.core.SimpleString;
import org.apache.activemq.artemis.selector.filter.*;
import org.apache.activemq.artemis.selector.impl.SelectorParser;

/** A selector of IbmMqDouble, which Artemis's parser evaluates. */
final class MessageSelector {
    private final BooleanExpression expression;

    MessageSelector(String text) throws JMSException {
        try {
            expression = SelectorParser.parse(reworded(text));
        } catch (FilterException error) {
            throw IbmMqDouble.failure(2459, text);
        }
    }

    boolean matches(Message message) {
        try {
            return expression.matches(new Fields(message));
        } catch (FilterException error) {
            return false;
        }
    }

    /**
     * Puts a text constant last, and brackets a simple comparison after NOT. Unlike JMS, Artemis's parser would take a
     * missing property on the right as unequal, and negate only the first operand.
     */
    private static String reworded(String selector) {
        String constantsLast = selector.replaceAll("('\\w*') (=|<>) (\\w+)", "$3 $2 $1");
        String twoProperties = "\\b([a-z]\\w*) (?:=|<>) (?!true|false)([a-z]\\w*)";
        String guarded = constantsLast.replaceAll(twoProperties, "($0 AND $1 IS NOT NULL AND $2 IS NOT NULL)");
        return guarded.replaceAll("NOT (\\w+ (= \\S+|BETWEEN \\S+ AND \\S+|IS NULL))", "NOT ($1)");
    }

    /** The values that a selector can name. */
    private record Fields(Message message) implements Filterable {
        public Object getProperty(SimpleString name) {
            try {
                return switch (name.toString()) {
                    case "JMSMessageID" -> message.getJMSMessageID();
                    case "JMSCorrelationID" -> message.getJMSCorrelationID();
                    case "JMSType" -> message.getJMSType();
                    case "JMSPriority" -> message.getJMSPriority();
                    case "JMSTimestamp" -> message.getJMSTimestamp();
                    case "JMSDeliveryMode" -> message.getJMSDeliveryMode() == DeliveryMode.PERSISTENT ? "PERSISTENT" : "NON_PERSISTENT";
                    default -> message.getObjectProperty(name.toString());
                };
            } catch (JMSException error) {
                return null;
            }
        }

        public <T> T getBodyAs(Class<T> type) { return null; }
        public Object getLocalConnectionId() { return null; }
    }
}
