import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.List;
import org.apache.activemq.ActiveMQMessageConsumer;
import org.apache.activemq.MessageDispatchChannel;
import org.apache.activemq.command.MessageDispatch;

/** Looks into the lists of messages in a consumer, which the client does not expose. */
final class Buffers {
    /** Returns the messages that wait for the application, and leaves them there. */
    static List<Message> contents(MessageConsumer consumer) {
        MessageDispatchChannel buffer = buffer(consumer);
        List<Message> messages = new ArrayList<>();
        synchronized (buffer.getMutex()) {
            for (MessageDispatch dispatch : buffer.removeAll()) {
                buffer.enqueue(dispatch);
                if (dispatch.getMessage() instanceof Message message) {
                    messages.add(message);
                }
            }
        }
        return messages;
    }

    /** Returns the messages that the application has received, and that the next acknowledgement or rollback covers. */
    static List<Message> received(MessageConsumer consumer) {
        List<?> dispatches = (List<?>) field(consumer, "deliveredMessages");
        synchronized (dispatches) {
            return dispatches.stream().map(dispatch -> (Message) ((MessageDispatch) dispatch).getMessage()).toList();
        }
    }

    /** A consumer that closes in a transaction stays open until that ends. */
    static boolean isOpen(MessageConsumer consumer) {
        return !buffer(consumer).isClosed();
    }

    private static MessageDispatchChannel buffer(MessageConsumer consumer) {
        return (MessageDispatchChannel) field(consumer, "unconsumedMessages");
    }

    private static Object field(MessageConsumer consumer, String name) {
        try {
            Field field = ActiveMQMessageConsumer.class.getDeclaredField(name);
            field.setAccessible(true);
            return field.get(consumer);
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException("this version of the client has no field " + name, error);
        }
    }
}
