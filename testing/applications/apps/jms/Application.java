/** Each method connects, works and closes. The host calls it again for as long as the instance has work. */
interface Application {
    void produce() throws Exception;

    void consume() throws Exception;
}
